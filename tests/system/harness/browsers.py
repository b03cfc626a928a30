"""A Chromium that other tests cannot disturb.

When the machine gains or loses an address, Chromium aborts the requests that are connecting, even to 127.0.0.1, with
ERR_NETWORK_CHANGED. It has no flag against that, and network.py makes bridges at any time.
"""

import shlex
from contextlib import contextmanager
from pathlib import Path

import pytest

from ops import browser
from tests import skips
from tests.system.harness.disk import compiled


@contextmanager
def undisturbed(directory):
    """Meanwhile, $KVORUM_BROWSER names such a Chromium."""
    program = browser.program()
    if program is None:
        skips.lacking("a browser: apt-get install chromium-headless-shell")
    library = compiled(directory, Path(__file__).with_name("steady_network.c"))
    command = shlex.join(["env", f"LD_PRELOAD={library}", program])
    script = directory / Path(program).name
    script.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    script.chmod(0o755)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("KVORUM_BROWSER", str(script))
        yield
