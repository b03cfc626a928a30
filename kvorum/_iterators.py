"""Iterators that do not end silently after an exception.

Any exception finishes a generator, so a program that catches a timeout and reads on would take a part for the whole.
The decorators here make the next read raise instead or, for a generator that can repeat its work, start it again.
"""

from __future__ import annotations

import functools
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from typing import Any, Generic, ParamSpec, TypeVar

from kvorum.errors import KvorumError

P = ParamSpec("P")
T = TypeVar("T")
G = TypeVar("G")


class _Guard(Generic[G]):
    def __init__(self, start: Callable[[], G], restarts: bool) -> None:
        self._start = start if restarts else None  # its arguments may hold a stream, which must end with the generator
        self._generator = start()
        self._failure: BaseException | None = None

    def _usable(self) -> G:
        if self._failure is None:
            return self._generator
        if self._start is not None:
            self._generator, self._failure = self._start(), None
            return self._generator
        if isinstance(self._failure, KvorumError):
            raise self._failure
        raise RuntimeError(f"this iterator is incomplete, because {self._failure!r} has interrupted it")


class GuardedGenerator(_Guard[Any], Generator[T, None, None]):
    def send(self, value: None) -> T:
        generator = self._usable()
        try:
            item: T = generator.send(value)
        except StopIteration:
            raise
        except BaseException as error:
            if not generator.gi_running:  # otherwise this is only a second reader
                self._failure = error
            raise
        return item

    def throw(self, *error: Any) -> T:
        self._failure = None
        item: T = self._generator.throw(*error)
        return item


class GuardedAsyncGenerator(_Guard[Any], AsyncGenerator[T, None]):
    async def asend(self, value: None) -> T:
        generator = self._usable()
        try:
            item: T = await generator.asend(value)
        except StopAsyncIteration:
            raise
        except BaseException as error:
            if generator.ag_frame is None:  # otherwise this is only a second reader
                self._failure = error
            raise
        return item

    async def athrow(self, *error: Any) -> T:
        self._failure = None
        item: T = await self._generator.athrow(*error)
        return item

    async def aclose(self) -> None:
        self._failure = None
        await self._generator.aclose()


def guarded(generate: Callable[P, Iterator[T]]) -> Callable[P, Iterator[T]]:
    @functools.wraps(generate)
    def start(*args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        return GuardedGenerator(functools.partial(generate, *args, **kwargs), restarts=False)

    return start


def guarded_async(generate: Callable[P, AsyncGenerator[T, None]]) -> Callable[P, AsyncGenerator[T, None]]:
    @functools.wraps(generate)
    def start(*args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T, None]:
        return GuardedAsyncGenerator(functools.partial(generate, *args, **kwargs), restarts=False)

    return start
