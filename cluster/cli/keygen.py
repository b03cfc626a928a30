"""`kvorum keygen NAME`: generates a CURVE key pair. cluster/config/curve.py shows where each file is used."""

from __future__ import annotations

import os
import sys

from cluster.config import curve
from cluster.runtime.exits import Exit


def main(name: str, user: str) -> int:
    """Write NAME.key and NAME.key_secret. Returns the exit code; USAGE if the files can't be created, or one exists."""
    if not user.isprintable() or '"' in user:
        print(f"kvorum: --user {user!r}: expected printable characters without quotes", file=sys.stderr)
        return Exit.USAGE
    public, secret = curve.generate(user)
    made: list[str] = []
    try:
        for path, mode, text in ((name + curve.SECRET, 0o600, secret), (name + curve.PUBLIC, 0o644, public)):
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode), "w") as file:
                made.append(path)
                file.write(text)
    except OSError as error:
        for path in made:
            os.unlink(path)
        print(f"kvorum: {error.filename or name}: {error.strerror}", file=sys.stderr)
        return Exit.USAGE
    print(f"{name}{curve.PUBLIC} is public; {name}{curve.SECRET} is secret")
    return 0
