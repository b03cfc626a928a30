# What cffi makes of poller.h: `lib` has the functions and constants, `ffi` the types.
from typing import Any, Protocol

ffi: Any
lib: Any

class _Wait(Protocol):
    def __call__(self, which: int, milliseconds: int, /) -> int: ...

class _Take(Protocol):
    def __call__(self, source: int, /) -> tuple[list[list[bytes]], bool]: ...

class _Send(Protocol):
    def __call__(self, source: int, head: bytes, body: bytes = b"", to: bytes = b"", blocking: bool = False) -> int: ...

def functions(address: int, owner: object, /) -> tuple[_Wait, _Take, _Send]: ...
