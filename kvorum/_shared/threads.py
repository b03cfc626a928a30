"""Runs blocking calls in parallel."""

from __future__ import annotations

from collections.abc import Callable, Collection
from concurrent.futures import Future, ThreadPoolExecutor


def parallel_map[T, R](function: Callable[[T], R], items: Collection[T]) -> list[R]:
    """Call `function` for each item in a thread of its own, and return the results in order.

    An interrupt does not wait for the calls, so that a silent server cannot delay the end of a command.
    """
    pool = ThreadPoolExecutor(max(len(items), 1))
    waits = True
    try:
        return list(pool.map(function, items))
    except KeyboardInterrupt:
        waits = False
        raise
    finally:
        pool.shutdown(wait=waits)


def in_background[T, R](function: Callable[[T], R], item: T) -> Future[R]:
    """Call `function` for `item` in a thread of its own, without waiting for it."""
    pool = ThreadPoolExecutor(1)
    future = pool.submit(function, item)
    pool.shutdown(wait=False)
    return future
