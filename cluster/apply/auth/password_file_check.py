"""Warns if --root-password-file does not have root's password.

The member itself does not need the file once authentication is on. But the backup agent and the operator's scripts
usually share it, and they fail after it has changed alone, or after a restore to before a change of the password.

A worker of its own reads the file every CHECK_TICKS, so neither a slow mount nor bcrypt delays a request or a login. It
hashes only if the file or root's hash has changed, and does not keep the password.
"""

from __future__ import annotations

import hmac
import os
from functools import partial

from cluster.apply.auth.passwords import Worker, rehashed
from cluster.config import root_password
from cluster.config.settings import ConfigError
from cluster.runtime import log
from storage.keyspace import Keyspace
from storage.state.auth import ROOT

CHECK_TICKS = 50


class PasswordFileCheck:
    """Periodically compares the password file with root's password.

    `path` is "" if there is no such file, or it can be read only once. Then nothing is checked.
    """

    def __init__(self, keyspace: Keyspace, path: str, worker: Worker) -> None:
        self._keyspace = keyspace
        self._worker = worker
        self._path = path
        self._comparison = _Comparison(path)
        self._ticks_left = 0
        self._is_busy = False
        self._hash = b""  # root's hash when the last job began
        self._reported = (b"", b"")  # the problem and the hash of the last warning

    @property
    def has_problem(self) -> bool:
        return self._keyspace.auth.on and bool(self._reported[0])

    def tick(self) -> None:
        """Report the result of a finished comparison, or start the next one if it is due.

        Call it only once the store is current, because an old store can have an old password.
        """
        auth = self._keyspace.auth
        if not (self._path and auth.on and ROOT in auth.users):
            return
        hash = auth.users[ROOT].password
        if self._is_busy:
            for problem in self._worker.drain():
                self._is_busy = False
                if hash == self._hash:  # otherwise root's password has changed during the job
                    self._report(problem)
            return
        self._ticks_left -= 1
        if self._ticks_left <= 0 or hash != self._hash:
            self._ticks_left = CHECK_TICKS
            self._is_busy = True
            self._hash = hash
            self._worker.begin(partial(self._comparison.problem, hash))

    def _report(self, problem: bytes) -> None:
        if problem and (problem, self._hash) != self._reported:
            log.warn(os.fsdecode(problem))
        elif not problem and self._reported[0]:
            log.info(f"--root-password-file {self._path} has root's password again")
        self._reported = (problem, self._hash)


class _Comparison:
    """Compares the password file with a hash, and caches the result. Only the worker thread uses it."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._compared: tuple[object, ...] = ()
        self._problem = ""

    def problem(self, hash: bytes) -> bytes:
        """The text of the warning, or b"" if the file has the password with this hash."""
        try:
            status = os.stat(self._path)
            state = (hash, status.st_ino, status.st_ctime_ns, status.st_size)
            if state != self._compared:
                self._problem = self._compare(hash)
                self._compared = state
        except OSError as error:
            return os.fsencode(f"cannot check root's password: --root-password-file {self._path}: {error.strerror}")
        except ConfigError as error:
            return os.fsencode(f"cannot check root's password: {error}")
        return os.fsencode(self._problem)

    def _compare(self, hash: bytes) -> str:
        if not hash:
            return f"root has no password, so a login with --root-password-file {self._path} fails"
        if hmac.compare_digest(rehashed(root_password.read(self._path), hash), hash):
            return ""
        return (
            f"--root-password-file {self._path} does not have root's password, so a backup agent or another client "
            "that uses it cannot log in. Put root's password into the file, or give root the file's password: run "
            "`kvorum reset-root-password` on this member's machine or in its container"
        )
