"""Runs one section in a child process, which shares neither memory nor the GIL with the driver or other sections."""

from __future__ import annotations

import argparse
import contextlib
import ctypes
import importlib
import os
import pickle
import signal
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NoReturn

from ops.bench.figures import Options, Table
from ops.bench.systems import BOTH, ROOT, descendants, kill

_PR_SET_CHILD_SUBREAPER = 36
SECONDS_MAX, QUICK_SECONDS_MAX = 3600, 600
"""A section that hangs must not hold up the others forever."""
_RESULT = "tables.pickle"


class Failed(Exception):
    """The section has ended without a result, and has printed why."""


def interrupt_on_signals() -> None:
    """Raise KeyboardInterrupt at the first SIGINT or SIGTERM. Later ones must not interrupt the cleanup."""

    def interrupt(*_: object) -> NoReturn:
        for number in signal.SIGINT, signal.SIGTERM:
            signal.signal(number, lambda *_: None)
        raise KeyboardInterrupt

    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, interrupt)


def run(module: str, options: Options) -> list[Table]:
    """However the section ends, its processes and its data are gone afterwards. This process must have no children."""
    # Orphans of a killed member stay descendants of this process, so that the busy check knows them.
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        raise OSError(ctypes.get_errno(), "cannot become a subreaper")
    with tempfile.TemporaryDirectory(prefix="data-", dir=options.directory) as directory:
        command = [sys.executable, "-u", "-m", __name__, module, directory, "quick" if options.quick else "full"]
        child = os.posix_spawn(sys.executable, command, environment())
        try:
            status = _wait(child)
        finally:
            _kill_descendants()
        if status:
            raise Failed(f"exit status {status}")
        tables: list[Table] = pickle.loads(Path(directory, _RESULT).read_bytes())
        return tables


def run_parts(
    name: str,
    part: str,
    names: Sequence[str],
    seconds: float,
    measure: Callable[[Sequence[str], Sequence[str], float, Path], object],
) -> None:
    """The command `python -m ops.bench.NAME`, which measures some of a section's parts and records nothing. `measure`
    gets the names of the parts, the systems, the seconds and a directory."""
    parser = argparse.ArgumentParser(
        prog=f"python -m ops.bench.{name}", description=f"Run {part}s of this section on kvorum, and record nothing."
    )
    parser.add_argument("parts", nargs="*", metavar=part.upper(), help=f"default: all ({', '.join(names)})")
    parser.add_argument("--seconds", type=float, default=seconds, help="of each load (default: %(default)g)")
    parser.add_argument("--etcd", action="store_true", help="also run them on etcd")
    arguments = parser.parse_args()
    if unknown := [each for each in arguments.parts if each not in names]:
        parser.error(f"no such {part}: {', '.join(unknown)}; choose from {', '.join(names)}")
    if not 0 < arguments.seconds <= SECONDS_MAX:
        parser.error(f"--seconds must be above 0 and at most {SECONDS_MAX}")
    os.environ.update(environment())
    interrupt_on_signals()
    (ROOT / "build").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=f"{name}-", dir=ROOT / "build") as directory:
        try:
            measure(
                arguments.parts or names, BOTH if arguments.etcd else ["kvorum"], arguments.seconds, Path(directory)
            )
        except RuntimeError as error:
            sys.exit(str(error))
        except KeyboardInterrupt:
            sys.exit(130)


def environment() -> dict[str, str]:
    """Exempt the members from proxies, for urllib and the gRPC libraries. A build may still need the proxy."""
    exempt = os.environ.get("no_proxy") or os.environ.get("NO_PROXY") or "localhost"
    return {**os.environ, "no_proxy": f"{exempt},127.0.0.1", "no_grpc_proxy": "127.0.0.1"}


def _wait(child: int) -> int:
    """Wait for `child`, and meanwhile reap the orphans. After an interrupt, let it stop its clusters."""
    try:
        while (ended := os.wait())[0] != child:
            pass
    except KeyboardInterrupt:
        os.kill(child, signal.SIGTERM)
        os.waitpid(child, 0)
        raise
    return os.waitstatus_to_exitcode(ended[1])


def _kill_descendants() -> None:
    with contextlib.suppress(ChildProcessError):  # None is left.
        while True:
            kill(descendants(os.getpid()))
            os.wait()


def _main(module: str, directory: str, length: str) -> int:
    def time_out(*_: object) -> NoReturn:
        raise SystemExit(f"{module} has not ended in {limit} s")

    limit = QUICK_SECONDS_MAX if length == "quick" else SECONDS_MAX
    signal.signal(signal.SIGALRM, time_out)
    signal.alarm(limit)
    interrupt_on_signals()
    try:
        tables = importlib.import_module(module).run(Options(Path(directory), quick=length == "quick"))
    except KeyboardInterrupt:
        return 130
    Path(directory, _RESULT).write_bytes(pickle.dumps(tables))
    return 0


if __name__ == "__main__":
    sys.exit(_main(*sys.argv[1:]))
