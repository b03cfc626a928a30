"""`python usage.py FILE COMMAND ...` runs the command, and writes its CPU seconds and its peak memory in MB to FILE.

The kernel counts the memory of a command's parent towards its peak, so the parent must be as small as this program.
"""

import os
import signal
import sys

if __name__ == "__main__":
    report, *command = sys.argv[1:]
    signal.signal(signal.SIGINT, lambda *_: None)  # it is meant for the command, which is in the same process group
    _, status, usage = os.wait4(os.posix_spawn(command[0], command, os.environ), 0)
    with open(report, "w") as file:
        print(usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6, file=file)
    sys.exit(os.waitstatus_to_exitcode(status))
