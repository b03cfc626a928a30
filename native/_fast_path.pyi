# What cffi makes of scanner.h, key_cache.h, row_encoder.h and fast_path.h: `lib` has the functions and constants, `ffi`
# the types. fast_path_python.c adds the three functions.
from collections.abc import Callable
from typing import Any

ffi: Any
lib: Any

# get(key) and set(key, *numbers) of the key cache at `address`, which keep `owner` alive. The numbers are the version,
# the create revision, the mod revision, the lease and the size.
def cache_functions(
    address: int, owner: object, /
) -> tuple[
    Callable[[bytes], tuple[int, int, int, int, int] | None], Callable[[bytes, int, int, int, int, int], None]
]: ...

# The `k` key, the `h` key, the event's head, the KeyValue and the event of the put at (main, sub).
def put_rows(
    key: bytes, value: bytes, lease: int, version: int, create: int, main: int, sub: int, /
) -> tuple[bytes, bytes, bytes, bytes, bytes]: ...

# The square of the CRC-32C of `first + second`, modulo `modulus`.
def squared_crc(first: bytes, second: bytes, modulus: int, /) -> int: ...
