"""Starts the machine's Chromium for Playwright, and a console for it. $KVORUM_BROWSER selects another browser."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ops.panels.preview import BROWSERS


def program() -> str | None:
    chosen = os.environ.get("KVORUM_BROWSER")
    return next(filter(None, map(shutil.which, [chosen] if chosen else BROWSERS)), None)


@contextmanager
def chromium() -> Iterator[Any]:
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program(), args=["--disable-gpu", "--no-proxy-server"])


@contextmanager
def console(endpoints: str, *flags: str) -> Iterator[str]:
    """Yields the URL."""
    command = [sys.executable, "-m", "kvorum.ctl.main", f"--endpoints={endpoints}", "ui", "--no-browser", *flags]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            url = process.stdout.readline().strip()
            if not url:
                raise RuntimeError(f"the console has ended with {process.wait()}")
            yield url
        finally:
            process.terminate()
