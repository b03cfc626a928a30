"""A cache of key metadata: versions, revisions, leases and sizes (native/src/fast_path/key_cache.h)."""

from __future__ import annotations

from collections.abc import Sequence

from native._fast_path import cache_functions, ffi, lib


class KeyMeta:
    """A key's KeyValue without key and value. `size` is that of the whole encoded KeyValue. All fields are 0 if the key
    does not exist."""

    def __init__(self, version: int, create: int, mod: int, lease: int, size: int) -> None:
        self.version = version
        self.create = create
        self.mod = mod
        self.lease = lease
        self.size = size


class KeyCache:
    """Caches the KeyMeta of keys, in at most twice `size` bytes. 8 MiB hold 150,000 keys of 12 bytes.
    Not thread-safe."""

    def __init__(self, size: int) -> None:
        table = lib.key_cache_open(size)
        if not table:
            raise MemoryError("cannot allocate the key cache")
        self.table = ffi.gc(table, lib.key_cache_close)
        self._get, self._set = cache_functions(int(ffi.cast("uintptr_t", table)), self.table)

    def __contains__(self, key: bytes) -> bool:
        return self._get(key) is not None

    def get(self, key: bytes) -> KeyMeta | None:
        """The key's metadata, or None if it is not cached."""
        numbers = self._get(key)
        if numbers is None:
            return None
        version, create, mod, lease, size = numbers
        return KeyMeta(version, create, mod, lease, size)

    def set(self, key: bytes, version: int, create: int, mod: int, lease: int = 0, size: int = 0) -> None:
        """Cache a key's metadata. The arguments are those of KeyMeta."""
        self._set(key, version, create, mod, lease, size)

    def drop(self, keys: Sequence[bytes]) -> None:
        for key in keys:
            lib.key_cache_drop(self.table, key, len(key))

    def clear(self) -> None:
        lib.key_cache_clear(self.table)
