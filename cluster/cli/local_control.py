"""What `kvorum local` tells the program that has started it, and the commands of `--control`.

standard output   the endpoints, as two variables, once all nodes are ready; then a line for each command
standard input    `stop NAME` and `start NAME`; its end stops the cluster, so none outlives its test
"""

from __future__ import annotations

import http.client
import os
import select
from collections.abc import Mapping

from cluster.supervisor.process_manager import ProcessManager
from kvorum._shared import http_get

POLL_SECONDS = 0.02
PROBE_SECONDS = 1.0
COMMAND_BYTES_MAX = 4096
_OK = "ok"


class Control:
    """Reports when the nodes are ready, and performs the commands from standard input.

    The process manager calls `poll` as a timer.

    Args:
      health_ports: the port of each node's /readyz, by the node's name.
      announcement: printed when all nodes are ready.
    """

    def __init__(
        self,
        manager: ProcessManager,
        health_ports: Mapping[str, int],
        announcement: str,
        grace_seconds: float,
        *,
        reads_commands: bool,
    ) -> None:
        self._manager = manager
        self._ports = health_ports
        self._grace_seconds = grace_seconds
        self._reads_commands = reads_commands
        self._awaited = list(health_ports)
        self._report = announcement
        self._input = b""
        self._has_ended = False

    def poll(self) -> float | None:
        """Read input, print a report that is due, and perform the next command.

        Returns the seconds until the next poll, or None if no more polls are needed.
        """
        if self._reads_commands:
            self._read()
        if self._report:
            self._report_if_ready()
        # At the end of the input, stop the cluster, but only after the last command's "ok" has been printed.
        if self._has_ended and not self._input and self._report != _OK:
            self._manager.stopping = True
        elif not self._report and b"\n" in self._input:
            line, _, self._input = self._input.partition(b"\n")
            self._report = self._perform(line.decode(errors="replace").split())
            self._report_if_ready()
        return POLL_SECONDS if self._report or self._reads_commands else None

    def _read(self) -> None:
        if not self._has_ended and len(self._input) < COMMAND_BYTES_MAX and select.select([0], [], [], 0)[0]:
            received = os.read(0, COMMAND_BYTES_MAX)
            self._has_ended = not received
            self._input += received
        # An unfinished last line, or an overlong one, counts as a command too.
        if self._input and b"\n" not in self._input and (self._has_ended or len(self._input) >= COMMAND_BYTES_MAX):
            self._input += b"\n"

    def _report_if_ready(self) -> None:
        """Print the pending message once the awaited nodes are ready, or an error if one of them has stopped.

        The message is the initial announcement or the result of the last command. Unless a majority of the nodes runs,
        none becomes ready, so the message is then printed at once.
        """
        running = [name for name, each in self._manager.processes.items() if each.start_at is not None]
        failed = [name for name in self._awaited if name not in running]
        if failed:
            self._report = f"error: {failed[0]} has stopped"
        elif 2 * len(running) > len(self._ports):
            self._awaited = [name for name in self._awaited if not _is_ready(self._ports[name])]
            if self._awaited:
                return
        print(self._report, flush=True)
        self._awaited = []
        self._report = ""

    def _perform(self, words: list[str]) -> str:
        """Stop or start the node that a command names. Returns what to print when the awaited nodes are ready."""
        processes = self._manager.processes
        if len(words) != 2 or words[0] not in ("stop", "start") or words[1] not in processes:
            return f"error: expected `stop NAME` or `start NAME`, with one of {', '.join(processes)}"
        verb, name = words
        # `start_at` is when the process manager starts the node: None for never, and 0.0 for at once.
        if verb == "stop":
            processes[name].start_at = None
            self._manager.stop([name], grace_seconds=self._grace_seconds)
        elif processes[name].start_at is None:
            processes[name].start_at = 0.0
        self._awaited = [name for name, each in processes.items() if each.start_at is not None]
        return _OK


def _is_ready(port: int) -> bool:
    try:
        response, _ = http_get.get(("127.0.0.1", port), "/readyz", PROBE_SECONDS)
    except OSError, http.client.HTTPException:
        return False
    return response.status == http.client.OK
