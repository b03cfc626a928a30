"""Runs kvorumctl, and sends it a signal at a chosen point: `python -m tests.slips.kvorumctl_signalled SIGNAL POINT ...`

The points are the main thread's requests to a server, the threads that it starts, and its uses of files in the
current directory. The first is 1.
"""

import os
import signal
import sys
import threading

from kvorum.ctl.main import main
from kvorum.sync.engine import Engine

SENT = "the signal is sent"


def run():
    number, remaining = map(int, sys.argv[1:3])
    del sys.argv[1:3]

    def point():
        nonlocal remaining
        if threading.current_thread() is threading.main_thread():
            remaining -= 1
            if remaining == 0:
                os.write(2, f"{SENT}\n".encode())
                signal.raise_signal(number)

    def audit(event, arguments):
        is_file = event in ("open", "os.rename", "os.link", "os.remove") and not isinstance(arguments[0], int)
        if is_file and os.path.abspath(os.fsdecode(arguments[0])).startswith(os.getcwd()):
            point()

    def request(self, call, plain=Engine.run):
        point()
        plain(self, call)

    def start(self, plain=threading.Thread.start):
        point()
        plain(self)

    Engine.run = request
    threading.Thread.start = start
    sys.addaudithook(audit)
    sys.exit(main())


if __name__ == "__main__":
    run()
