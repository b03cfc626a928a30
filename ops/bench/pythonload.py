"""The load program for the asyncio client. ops/bench/bindings.py runs it, and describes its options and output."""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import os
import time
from collections.abc import Awaitable, Callable
from typing import get_type_hints

import kvorum.aio
from ops.bench.bindings import KEYS, Spec, Turn


class Operations:
    """Each operation checks its result, and returns the number of its keys or events."""

    def __init__(self, client: kvorum.aio.Client, spec: Spec) -> None:
        self._client, self._spec = client, spec
        self._pairs = itertools.cycle([(key, key + os.urandom(spec.value_bytes - len(key))) for key in KEYS])

    async def get(self) -> int:
        key, _ = next(self._pairs)
        value, _ = await self._client.get(key)
        self._check(key, value)
        return 1

    async def range(self) -> int:
        pairs = await self._client.get_prefix(self._spec.prefix)
        if len(pairs) != self._spec.prefix_keys:
            raise RuntimeError(f"a range has {len(pairs)} keys")
        for value, metadata in pairs:
            self._check(metadata.key, value)
        return len(pairs)

    async def watch(self) -> int:
        async with self._client.watch_prefix(self._spec.prefix, start_revision=self._spec.revision) as events:
            for _ in range(self._spec.prefix_keys):
                event = await anext(events)
                self._check(event.key, event.value)
        return self._spec.prefix_keys

    async def put(self) -> int:
        response = await self._client.put(*next(self._pairs))
        if response.header.revision <= 0:
            raise RuntimeError("a put has no revision")
        return 1

    def _check(self, key: bytes, value: bytes | None) -> None:
        if value is None or len(value) != self._spec.value_bytes or not value.startswith(key):
            raise RuntimeError(f"{key!r} has a wrong value")


async def measure(operation: Callable[[], Awaitable[int]], in_flight: int, warmup: float, seconds: float) -> Turn:
    keys, is_done = 0, False

    async def repeat() -> None:
        nonlocal keys
        while not is_done:
            count = await operation()
            keys += count

    async with asyncio.TaskGroup() as tasks:
        for _ in range(in_flight):
            tasks.create_task(repeat())
        await asyncio.sleep(warmup)
        keys, began, cpu_before = 0, time.monotonic(), time.process_time()
        await asyncio.sleep(seconds)
        turn = Turn(operation.__name__, keys, time.monotonic() - began, time.process_time() - cpu_before)
        is_done = True
    return turn


async def run(spec: Spec) -> None:
    server_key = f"{spec.secrets}/server.key" if spec.secrets else None
    client_key = f"{spec.secrets}/client.key_secret" if spec.secrets else None
    async with kvorum.aio.client(spec.endpoints, curve_server_key=server_key, curve_client_key=client_key) as client:
        operations = Operations(client, spec)
        await operations.get()  # connects
        for operation, in_flight, warmup in (
            (operations.get, spec.in_flight, spec.first_warmup),
            (operations.range, spec.bulk_in_flight, spec.warmup),
            (operations.watch, spec.bulk_in_flight, spec.warmup),
            (operations.put, spec.in_flight, spec.warmup),
        ):
            turn = await measure(operation, in_flight, warmup, spec.seconds)
            print(json.dumps(turn._asdict()))


def main() -> None:
    parser = argparse.ArgumentParser()
    for name, kind in get_type_hints(Spec).items():
        parser.add_argument(f"--{name}", type=kind, required=True)
    asyncio.run(run(Spec(**vars(parser.parse_args()))))


if __name__ == "__main__":
    main()
