"""Iterators that do not end silently after an exception.

Any exception finishes a generator, so a program that catches a timeout and reads on would take a part for the whole.
The decorators here make the next read raise instead or, for a generator that can repeat its work, start it again.

Frameworks choose how to call a function, and how to encode its result, with `inspect` and isinstance(). So the wrappers
are transparent proxies, which pass for generators and generator functions.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from types import MethodType
from typing import Any, TypeVar, cast

from kvorum.errors import KvorumError

T = TypeVar("T")


class _FlaggedFunction:
    """A proxy of a function that adds `flag` to `__code__.co_flags`, where `inspect` reads the kind of a function."""

    def __init__(self, function: Callable[..., Any], flag: int) -> None:
        self._function = function
        self.__code__ = function.__code__.replace(co_flags=function.__code__.co_flags | flag)

    def __getattribute__(self, name: str) -> Any:
        if name in ("_function", "__code__", "__get__"):
            return object.__getattribute__(self, name)
        return getattr(self._function, name)

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else MethodType(self, instance)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._function(*args, **kwargs)


def generator_function[F: Callable[..., Any]](function: F) -> F:
    """Mark a function that returns a GuardedGenerator, for inspect.isgeneratorfunction()."""
    return cast(F, _FlaggedFunction(function, inspect.CO_GENERATOR))


def async_generator_function[F: Callable[..., Any]](function: F) -> F:
    """Mark a function that returns a GuardedAsyncGenerator, for inspect.isasyncgenfunction()."""
    return cast(F, _FlaggedFunction(function, inspect.CO_ASYNC_GENERATOR))


class _Guard[G]:
    """The base of the generator proxies, which remember the exception that has finished their generator."""

    def __init__(self, start: Callable[[], G], restarts: bool) -> None:
        self._start = start if restarts else None  # its arguments may hold a stream, which must end with the generator
        self._generator = start()
        self._failure: BaseException | None = None

    @property  # type: ignore[misc]
    def __class__(self) -> type[Any]:
        return type(self._generator)

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_generator"), name)

    def _usable(self) -> G:
        """The generator to read from. After a failure, start it again if that is allowed, and otherwise raise."""
        if self._failure is None:
            return self._generator
        if self._start is not None:
            self._generator = self._start()
            self._failure = None
            return self._generator
        if isinstance(self._failure, KvorumError):
            raise self._failure
        raise RuntimeError(f"this iterator is incomplete, because {self._failure!r} has interrupted it")


class GuardedGenerator(_Guard[Any], Generator[T]):
    """A proxy of a generator. After an exception has finished the generator, the next read raises or restarts it."""

    def send(self, value: None) -> T:
        generator = self._usable()
        try:
            item: T = generator.send(value)
        except StopIteration:
            raise
        except BaseException as error:
            # If the generator still runs, this read overlapped another and was refused. The generator has not failed.
            if not generator.gi_running:
                self._failure = error
            raise
        return item

    def throw(self, *error: Any) -> T:
        self._failure = None
        item: T = self._generator.throw(*error)
        return item


class GuardedAsyncGenerator(_Guard[Any], AsyncGenerator[T]):
    async def asend(self, value: None) -> T:
        generator = self._usable()
        try:
            item: T = await generator.asend(value)
        except StopAsyncIteration:
            raise
        except BaseException as error:
            # A generator that still has its frame has not failed, as when this read overlapped another and was refused.
            if generator.ag_frame is None:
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


def guarded[**P, T](generate: Callable[P, Iterator[T]]) -> Callable[P, Generator[T]]:
    """Decorate a generator function, so that after an exception every further read of its generator raises too."""

    @functools.wraps(generate)
    def start(*args: P.args, **kwargs: P.kwargs) -> Generator[T]:
        return GuardedGenerator(functools.partial(generate, *args, **kwargs), restarts=False)

    return generator_function(start)


def guarded_async[**P, T](generate: Callable[P, AsyncGenerator[T]]) -> Callable[P, AsyncGenerator[T]]:
    @functools.wraps(generate)
    def start(*args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T]:
        return GuardedAsyncGenerator(functools.partial(generate, *args, **kwargs), restarts=False)

    return async_generator_function(start)
