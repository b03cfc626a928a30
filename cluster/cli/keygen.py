"""`kvorum keygen NAME`: generates a CURVE key pair. cluster/config/curve.py shows where each file is used."""

from __future__ import annotations

import os
import pwd
import sys

from cluster.config import curve
from cluster.runtime.exits import Exit
from cluster.startup import service


def main(name: str, user: str, owner: str = "") -> int:
    """Write NAME.key and NAME.key_secret, and give the latter to the account `owner`.

    Without `owner`, it goes to the packaged service's account if root creates it in one of the service's directories.
    Returns the exit code; USAGE if the files can't be created, or one exists.
    """
    if not user.isprintable() or '"' in user:
        print(f"kvorum: --user {user!r}: expected printable characters without quotes", file=sys.stderr)
        return Exit.USAGE
    try:
        account = pwd.getpwnam(owner) if owner else service.reader_of(name)
    except KeyError:
        print(f"kvorum: --owner {owner!r}: this machine has no such account", file=sys.stderr)
        return Exit.USAGE
    public, secret = curve.generate(user)
    created_paths: list[str] = []
    try:
        for path, mode, text in ((name + curve.SECRET, 0o600, secret), (name + curve.PUBLIC, 0o644, public)):
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode), "w") as file:
                created_paths.append(path)
                os.fchmod(file.fileno(), mode)  # whatever the umask, a member must be able to read a public key
                if account and text is secret:
                    os.fchown(file.fileno(), account.pw_uid, account.pw_gid)
                file.write(text)
    except OSError as error:
        for path in created_paths:
            os.unlink(path)
        print(f"kvorum: {error.filename or name}: {error.strerror}", file=sys.stderr)
        return Exit.USAGE
    belongs = f", and belongs to {account.pw_name}" if account else ""
    print(f"{name}{curve.PUBLIC} is public; {name}{curve.SECRET} is secret{belongs}")
    return 0
