"""Installs a development tool from conda-forge, on a machine that lacks it. ops/python.sh runs this.

    python -m ops.release.fetch PREFIX               the Python of the release tree
    python -m ops.release.fetch PREFIX PACKAGE...    the newest versions that match, such as "nodejs 26.*"

It runs on the system's Python, so it and its imports must work on 3.10.
"""

from __future__ import annotations

import sys
from pathlib import Path

from ops.release import conda
from ops.release.places import BuildError


def main(directory: str, *packages: str) -> None:
    prefix = Path(directory).resolve()
    try:
        if packages:
            conda.install_newest(prefix, packages)
        else:
            conda.install_python(prefix)
    except BuildError as error:
        sys.exit(f"kvorum: {error}")


if __name__ == "__main__":
    main(*sys.argv[1:])
