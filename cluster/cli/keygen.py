"""`kvorum keygen NAME`: generates a CURVE key pair. cluster/config/curve.py shows where each file is used."""

from __future__ import annotations

import os
import pwd
import sys

from cluster.config import curve
from cluster.runtime.exits import Exit
from cluster.startup import service
from kvorum._shared.cli import interruption
from kvorum._shared.filesystem import atomic_write


def main(name: str, user: str, owner: str = "") -> int:
    """Write NAME.key and NAME.key_secret, and give the latter to the account `owner`.

    Without `owner`, it goes to the packaged service's account if root creates it in one of the service's directories.
    Returns the exit code; USAGE if the files can't be created, or one exists.
    """
    if not os.path.basename(name):
        print(f"kvorum: {name!r} is not the name of a file", file=sys.stderr)
        return Exit.USAGE
    if not user.isprintable() or '"' in user:
        print(f"kvorum: --user {user!r}: expected printable characters without quotes", file=sys.stderr)
        return Exit.USAGE
    try:
        account = pwd.getpwnam(owner) if owner else service.reader_of(name)
    except KeyError:
        print(f"kvorum: --owner {owner!r}: this machine has no such account", file=sys.stderr)
        return Exit.USAGE
    try:
        with interruption.postponed():
            _write_pair(name, user, account)
    except OSError as error:
        print(f"kvorum: {error.filename or name}: {error.strerror}", file=sys.stderr)
        return Exit.USAGE
    belongs = f", and belongs to {account.pw_name}" if account else ""
    print(f"{name}{curve.PUBLIC} is public; {name}{curve.SECRET} is secret{belongs}")
    return 0


def _write_pair(name: str, user: str, account: pwd.struct_passwd | None) -> None:
    """Create both files, or neither. Of several runs, only the one that has created the secret key continues."""
    public, secret = curve.generate(user)
    with atomic_write(name + curve.SECRET, replace=False) as file:
        os.fchmod(file.fileno(), 0o600)
        if account:
            os.fchown(file.fileno(), account.pw_uid, account.pw_gid)
        file.write(secret.encode())
    try:
        with atomic_write(name + curve.PUBLIC, replace=False) as file:
            os.fchmod(file.fileno(), 0o644)  # whatever the umask, a member must be able to read a public key
            file.write(public.encode())
    except OSError:
        os.unlink(name + curve.SECRET)
        raise
