"""Reports the exceptions of an application's callbacks, which have no caller that could get them."""

from __future__ import annotations

import threading


def report(error: BaseException) -> None:
    """Pass an exception of a callback to threading.excepthook."""
    if isinstance(error, SystemExit):  # which the default hook ignores
        cause = error
        error = RuntimeError("a watch callback has raised SystemExit")
        error.__cause__ = cause
    threading.excepthook(
        threading.ExceptHookArgs((type(error), error, error.__traceback__, threading.current_thread()))
    )
