"""The errors of storage/log/wal.py. They are separate because they can't be compiled (native/compile.py)."""

from __future__ import annotations


class NoSpace(OSError):
    """The disk is full. No part of the call was accepted. Everything that was accepted before is unaffected."""


class WalFailed(OSError):
    """A write or sync of the WAL failed. Nothing more becomes durable through this WAL."""


class Released(KeyError):
    """The requested entry can't be read from the WAL: it was released, or is not durable yet."""
