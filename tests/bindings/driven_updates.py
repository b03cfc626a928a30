"""The functions of the Python drivers' updates, which do what the commands `in_update` say (DRIVER.md)."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Any

Json = dict[str, Any]


class Updates:
    def __init__(self, emit: Callable[[Json], None]) -> None:
        self._emit = emit
        self._numbers = itertools.count(1)
        self.runs: dict[str, tuple[Any, Future[str]]] = {}
        """For each run, the function's argument and its outcome."""

    def _begin(self, command: Json, update: Any) -> Future[str]:
        name, outcome = f"run{next(self._numbers)}", Future[str]()
        self.runs[name] = update, outcome
        self._emit({"notice": command["handle"], "run": name})
        return outcome

    async def awaiting(self, command: Json, update: Any) -> str:
        return await asyncio.shield(asyncio.wrap_future(self._begin(command, update)))

    def blocking(self, command: Json, update: Any) -> str:
        outcome = self._begin(command, update)
        while not outcome.done():
            wait([outcome], 0.05)  # an asynchronous exception is delivered only between two waits
        return outcome.result()

    async def perform(self, command: Json, call: Callable[..., Any]) -> Json:
        """Run an `in_update`. `call` calls a method of the binding that waits."""
        update, outcome = self.runs[command["run"]]
        key, value = (bytes.fromhex(command.get(name, "")) for name in ("key", "value"))
        match command["do"]:
            case "get":
                return {"pair": _pair_json(*await call(update.get, key))}
            case "put":
                update.put(key, value, int(command.get("lease", 0)))
            case "delete":
                update.delete(key)
            case "return":
                outcome.set_result(value.hex())
            case "raise":
                outcome.set_exception(RuntimeError("the function fails"))
        return {}


def _pair_json(value: bytes | None, meta: Any) -> Json | None:
    if value is None:
        return None
    numbers = {"create": meta.create_revision, "mod": meta.mod_revision, "version": meta.version}
    numbers["lease"] = meta.lease_id
    return {"key": meta.key.hex(), "value": value.hex()} | {name: str(number) for name, number in numbers.items()}
