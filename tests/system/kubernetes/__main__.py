"""Runs the tests' Kubernetes cluster with the image of `make image`, until Ctrl-C.

.venv/bin/python -m tests.system.kubernetes NEW_DIRECTORY
"""

from __future__ import annotations

import contextlib
import signal
import sys
from pathlib import Path

from tests.system.kubernetes.node import started
from tests.system.kubernetes.programs import image

if len(sys.argv) != 2:
    sys.exit(__doc__)
directory = Path(sys.argv[1]).resolve()
directory.mkdir()
signal.signal(signal.SIGTERM, signal.default_int_handler)
with contextlib.suppress(KeyboardInterrupt), started(directory, image()) as node:
    print(f"Ready. `{node.enter}` opens a shell with kubectl and helm, or runs its arguments.", flush=True)
    signal.pause()
