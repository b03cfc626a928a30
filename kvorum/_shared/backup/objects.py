"""The interface of the object stores that hold archives: a directory (directory.py) or an S3 bucket (s3.py).

An object is written whole or not at all, and is durable when put() returns. Data moves in chunks, so memory does not
depend on the size of an object. A store may be used by several threads, and a location by several processes.
"""

from __future__ import annotations

import importlib
import re
import shlex
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, Self

_SEGMENT = r"[A-Za-z0-9_=+-][A-Za-z0-9._=+-]{0,254}"
_NAME = re.compile(rf"{_SEGMENT}(?:/{_SEGMENT})*")


class StoreError(Exception):
    """An operation failed. The message is meant for the user, and contains no secret."""


class ObjectMissing(StoreError):
    """The store exists, but has no object of that name."""


class ObjectExists(StoreError):
    """The name is taken, possibly by an earlier attempt of the caller whose response was lost."""


class StoreUnavailable(StoreError):
    """A timeout, a failure of the server, or a full disk. A later attempt may succeed."""


class MissingExtra(StoreError):
    """An optional library is not installed."""


class StoredObject(NamedTuple):
    name: str
    size: int
    modified: float
    """When the object was written, in Unix seconds by the store's clock."""


class Store(ABC):
    """A store of named, immutable objects.
    Every method raises StoreError, and ValueError for a name that is_name() rejects."""

    location: str

    @abstractmethod
    def put(self, name: str, data: bytes | Iterable[bytes], *, replace: bool = False, expected_bytes: int = 0) -> int:
        """Store an object, and return its size. An object of more than 78 GiB needs an estimate in `expected_bytes`.

        If `data` raises an exception, nothing is stored and the exception propagates. After a StoreError the object is
        either complete or absent.

        Raises:
          ObjectExists: the name is taken and `replace` is false. On a server or file system without an atomic
            create-if-absent, two simultaneous writers of one name may both succeed; one of the two objects stays.
        """

    @abstractmethod
    def get(self, name: str) -> Generator[bytes]:
        """The object's content. ObjectMissing and other errors are raised during the iteration."""

    @abstractmethod
    def list(self, prefix: str = "", *, after: str = "") -> Iterator[StoredObject]:
        """The objects whose names start with `prefix` and are greater than `after`, ordered by name."""

    def folders(self, parent: str) -> Iterator[str]:
        """The folders in `parent`, in order, without listing their content. All these names end with a slash."""
        after = ""
        while (name := self._first(parent, after)) is not None:
            folder, slash, _ = name.removeprefix(parent).partition("/")
            after = f"{parent}{folder}/~" if slash else name  # a name has no greater character
            if slash:
                yield f"{parent}{folder}/"

    def confirms(self, objects: Iterable[StoredObject]) -> bool:
        """Whether all these objects still exist with the same size and time, so that the caller need not list them
        again. A store in which a new listing is cheaper than this check always returns False."""
        return False

    def _first(self, prefix: str, after: str) -> str | None:
        return next((stored.name for stored in self.list(prefix, after=after)), None)

    @abstractmethod
    def delete(self, name: str) -> None:
        """Remove an object, if it exists."""

    @abstractmethod
    def clean_up(self, prefixes: Sequence[str] = ("",), is_own: Callable[[str], bool] = bool) -> int:
        """Remove the unfinished objects of writers that crashed, and return their number. Live writers are safe.

        A bucket does not show which program has started an upload, so there only uploads whose names start with one of
        `prefixes` and satisfy `is_own` are removed.
        """

    @abstractmethod
    def close(self) -> None:
        """Release connections."""

    def read(self, name: str) -> bytes:
        """The content of a small object."""
        return b"".join(self.get(name))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def is_name(name: str) -> bool:
    """Whether `name` is valid in every store. No part between slashes starts with a dot, so a name cannot point outside
    the archive."""
    return _NAME.fullmatch(name) is not None


def check_name(name: str) -> None:
    if not is_name(name):
        raise ValueError(f"{name!r} is not a valid object name")


def import_extra(module: str, extra: str, purpose: str) -> Any:
    """Import an optional library. Raises MissingExtra."""
    try:
        return importlib.import_module(module)
    except ImportError as error:
        raise MissingExtra(
            f"{purpose} needs the library {module} (kvorum's extra `{extra}`): {error}. "
            f"Install it with: {shlex.quote(sys.executable)} -m pip install {module}"
        ) from error
