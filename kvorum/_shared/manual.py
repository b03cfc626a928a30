"""Locates the manual on this machine, for messages that refer to it."""

from __future__ import annotations

import os
from pathlib import Path


def locate(page: str) -> str:
    """The path of a page such as "docs/operations.md". In a clone, or without an installed manual, it is `page`.

    setup.py installs the manual into share/doc/kvorum/ under the installation prefix, an ancestor of this file.
    """
    above = Path(__file__).resolve().parents
    if os.path.isfile(above[2] / page):
        return page
    paths = (str(prefix / "share/doc/kvorum" / page) for prefix in above)
    return next(filter(os.path.isfile, paths), page)


RUNBOOK = locate("docs/operations.md")
