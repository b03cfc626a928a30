"""`python -m cluster.supervisor.fork_server FD MODULE...`: starts the processes of a node as forks of itself.

    supervisor ──[title, MODULE, arguments...], a lock──▶ this process ──fork──▶ MODULE.main(arguments)
                  ◀──{"pid"}, {"pid", "code"}, {"error"}, {"broken"}, {"why_interpreted"}──

The fork server imports the modules once. A process therefore starts, or restarts after a crash, in milliseconds, and
all processes share the memory of the modules.

Forking a process with threads or initialized libraries would copy their held locks. The fork server has neither: it has
one thread, and imports modules without calling them. A fork keeps only stdin, stdout, stderr and the file lock that
marks it as running.

SIGCHLD signals that a fork has ended. A pidfd is not an option: portable builds of Python have no `os.pidfd_open`, and
old kernels and some sandboxes refuse the system call.

The forks end with this process, and it ends with the supervisor (cluster/runtime/child.py). The supervisor's side is
cluster/supervisor/forks.py. A service manager can send SIGTERM to all processes of a node. This one blocks it, so that
the others can still stop in good order.

This module has no top-level import of kvorum's modules, because their compiled versions, if there are any, must be
located first (native/compile.py).
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import selectors
import signal
import socket
import sys
import traceback
from collections.abc import Sequence

from native import compile

REQUEST_BYTES_MAX = 1 << 16
REASON_CHARACTERS_MAX = 1000


def serve(control: socket.socket) -> list[str]:
    """Serve the supervisor. Returns only in the forks, with the title, module and arguments to run. Raises
    ConnectionError when the supervisor has ended."""
    selector = selectors.DefaultSelector()
    selector.register(control, selectors.EVENT_READ)
    wakeup_reader, wakeup_writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    selector.register(wakeup_reader, selectors.EVENT_READ)
    signal.set_wakeup_fd(wakeup_writer, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)  # only a signal with a handler is written to the pipe
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])  # the mask is inherited
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])  # with SIG_IGN, a new fork could miss a SIGTERM
    parent = os.getpid()
    while True:
        for key, _ in selector.select():
            if key.fileobj is not control:
                os.read(wakeup_reader, 4096)  # drain before reaping, so that a later exit causes another wake-up
                _report_ended_forks(control)
                continue
            request, locks, _, _ = socket.recv_fds(control, REQUEST_BYTES_MAX, 1)
            if not request:
                raise ConnectionResetError
            try:
                pid = os.fork()
            except OSError as error:
                _send(control, error=error.errno or 0)
                continue
            finally:
                if os.getpid() == parent:
                    for lock in locks:
                        os.close(lock)
            if not pid:
                # In the new fork: undo the server's signal settings, and close its descriptors.
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])
                signal.set_wakeup_fd(-1)
                os.close(wakeup_reader)
                os.close(wakeup_writer)
                selector.close()
                control.close()
                os.setpgid(0, 0)  # Ctrl-C in a terminal reaches only the supervisor
                words: list[str] = json.loads(request)
                return words
            _send(control, pid=pid)


def _report_ended_forks(control: socket.socket) -> None:
    """Reap and report every fork that has ended. One SIGCHLD can cover several."""
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:  # no fork is left
            return
        if not pid:
            return
        _send(control, pid=pid, code=os.waitstatus_to_exitcode(status))


def _send(control: socket.socket, **report: int | str) -> None:
    control.send(json.dumps(report).encode())


def main(argv: Sequence[str]) -> int:
    gc.disable()  # imports create many objects and little garbage
    compile.prefer()
    from cluster.runtime.child import PARENT, die_with_parent

    die_with_parent()
    control = socket.socket(fileno=int(argv[0]))
    try:
        from setproctitle import setproctitle

        for name in argv[1:]:
            importlib.import_module(name)
    except MemoryError, OSError:  # the next attempt may succeed
        raise
    except Exception as error:
        traceback.print_exc()
        _send(control, broken=" ".join(f"{type(error).__name__}: {error}".split())[:REASON_CHARACTERS_MAX])
        return 1
    gc.collect()
    gc.freeze()  # the collector would write to the pages that the forks share
    gc.enable()
    # The forks' `die_with_parent` must expect this process as their parent, and not the supervisor.
    os.environ[PARENT] = str(os.getpid())
    try:
        _send(control, why_interpreted=compile.why_interpreted)
        # `serve` returns only in a fork, so the lines after this `try` statement run there.
        title, module, *arguments = serve(control)
    except ConnectionError:  # seen before the kernel's signal: the forks end with this process
        return 0
    die_with_parent()
    setproctitle(title)
    return _run(module, arguments)


def _run(module: str, arguments: Sequence[str]) -> int:
    """Run a process's `main`, and return its exit code. A lack of space, in whichever file, is not a bug."""
    from cluster.runtime import log
    from cluster.runtime.exits import Exit, lacks_space

    try:
        code: int = importlib.import_module(module).main(arguments)
    except OSError as error:
        if not lacks_space(error):
            raise
        log.final_error(f"the disk of the data directory or of the run directory is full: {error}")
        return Exit.NO_SPACE
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
