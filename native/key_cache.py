"""A cache of key metadata: versions, revisions, leases and sizes (native/src/fast_path/key_cache.h)."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from native._fast_path import ffi, lib

_get: Final = lib.key_cache_get
_set: Final = lib.key_cache_set
_unpack_meta: Final = struct.Struct("QQQqQ").unpack


class KeyMeta:
    """A key's KeyValue without key and value. `size` is that of the whole encoded KeyValue. All fields are 0 if the key
    does not exist."""

    def __init__(self, version: int, create: int, mod: int, lease: int, size: int) -> None:
        self.version, self.create, self.mod, self.lease, self.size = version, create, mod, lease, size


class KeyCache:
    """The entries use at most twice `size` bytes. 8 MiB hold 150,000 keys of 12 bytes. Not thread-safe."""

    def __init__(self, size: int) -> None:
        table = lib.key_cache_open(size)
        if not table:
            raise MemoryError("cannot allocate the key cache")
        self.table = ffi.gc(table, lib.key_cache_close)
        self._meta = ffi.new("struct key_meta *")
        self._meta_bytes = ffi.buffer(self._meta)

    def __contains__(self, key: bytes) -> bool:
        found: bool = _get(self.table, key, len(key), self._meta)
        return found

    def get(self, key: bytes) -> KeyMeta | None:
        """The key's metadata, or None if it is not cached."""
        if key not in self:
            return None
        version, create, mod, lease, size = _unpack_meta(self._meta_bytes)
        return KeyMeta(version, create, mod, lease, size)

    def set(self, key: bytes, version: int, create: int, mod: int, lease: int = 0, size: int = 0) -> None:
        """Cache a key's metadata. The arguments are those of KeyMeta."""
        _set(self.table, key, len(key), version, create, mod, lease, size)

    def drop(self, keys: Sequence[bytes]) -> None:
        for key in keys:
            lib.key_cache_drop(self.table, key, len(key))

    def clear(self) -> None:
        lib.key_cache_clear(self.table)
