"""Runs a driver (DRIVER.md) and sends it commands, from any thread.

In commands and results, bytes are `bytes` and numbers are `int`. This module converts them for the driver.
"""

from __future__ import annotations

import itertools
import json
import subprocess
import threading
from collections import defaultdict
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Protocol

from tests.bindings.programs import DRIVERS, ROOT, require
from tests.conftest import environment
from tests.system.harness.cluster import eventually
from tests.timing import HANG_SECONDS, slowness

Json = dict[str, Any]

CALL_SECONDS = 60
"""The clients' deadline. It is long enough for any fault of the suite."""
_BYTES = {"key", "keys", "value"}
_NUMBERS = {
    *("revision", "compact_revision", "create", "mod", "version"),
    *("lease", "ttl", "granted", "token", "count", "deleted"),
}


def _encoded(value: object, field: str = "") -> object:
    if isinstance(value, dict):
        return {name: _encoded(item, name) for name, item in value.items()}
    if isinstance(value, list):
        return [_encoded(item, field) for item in value]
    if isinstance(value, bytes):
        return value.hex()
    return str(value) if type(value) is int and field not in ("id", "target", "timeout_ms") else value


def _decoded(value: Any, field: str = "") -> Any:
    if isinstance(value, dict):
        return {name: _decoded(item, name) for name, item in value.items()}
    if isinstance(value, list):
        return [_decoded(item, field) for item in value]
    if field in _NUMBERS:
        assert isinstance(value, str), f"{field} must be a decimal string, not {value!r}"
        return int(value)
    return bytes.fromhex(value) if field in _BYTES else value


class Failed(Exception):
    """A command ended with an error. `kind` is its class."""

    def __init__(self, language: str, error: Json) -> None:
        super().__init__(f"{language}: {error}")
        self.kind, self.code, self.text = error["class"], error.get("code"), error.get("text")


class Pending(Future[Json]):
    """A running command."""

    id: int

    def answer(self) -> Json:
        """Wait for the result. Raises Failed."""
        return self.result(CALL_SECONDS + HANG_SECONDS)

    def failure(self) -> Failed:
        """Wait for the error that the command must end with."""
        try:
            result = self.answer()
        except Failed as failed:
            return failed
        raise AssertionError(f"expected an error, not {result}")


class Driver:
    """The process of a driver. `notices` has the notices of each handle."""

    def __init__(self, language: str, log: Path) -> None:
        require(language)
        self.language, self._log = language, log
        self.notices: defaultdict[str, list[Json]] = defaultdict(list)
        self._ids = itertools.count(1)
        self._pending: dict[int, Pending] = {}
        self._writing = threading.Lock()
        self._broken = ""
        with log.open("wb") as errors:
            self._process = subprocess.Popen(
                DRIVERS[language],
                cwd=ROOT,
                env=environment(),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
            )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def __enter__(self) -> Driver:
        return self

    def __exit__(self, *_: object) -> None:
        assert self._process.stdin is not None
        try:
            self._process.stdin.close()
            code = self._process.wait(20 * slowness())
        finally:
            self._process.kill()
            self._process.wait()
            self._reader.join()
        assert code == 0, self._broken

    def logged(self) -> list[str]:
        """The lines of the driver's standard error so far."""
        return self._log.read_text(errors="replace").splitlines()

    def new_name(self) -> str:
        return f"n{next(self._ids)}"

    def start(self, command: Json) -> Pending:
        assert self._process.stdin is not None
        pending = Pending()
        pending.id = next(self._ids)
        line = json.dumps(_encoded({"id": pending.id, **command})).encode() + b"\n"
        self._pending[pending.id] = pending
        assert not self._broken, self._broken
        with self._writing:
            self._process.stdin.write(line)
            self._process.stdin.flush()
        return pending

    def _read(self) -> None:
        assert self._process.stdout is not None
        reason = "has ended"
        with self._process.stdout as output:
            for line in output:
                try:
                    self._receive(_decoded(json.loads(line)))
                except (AssertionError, KeyError, TypeError, ValueError) as error:
                    reason = f"wrote {line[:500]!r} ({error!r})"
                    break
        log = self._log.read_text(errors="replace")[-3000:]
        self._broken = f"the {self.language} driver, which `make integration` builds, {reason}:\n{log}"
        while self._pending:
            self._pending.popitem()[1].set_exception(AssertionError(self._broken))

    def _receive(self, message: Json) -> None:
        if "notice" in message:
            self.notices[message.pop("notice")].append(message)
        elif "error" in message:
            failed = Failed(self.language, message["error"])
            self._pending.pop(message["id"]).set_exception(failed)
        else:
            result = message["ok"]
            self._pending.pop(message["id"]).set_result(result)


class Client:
    """A client in a driver. `client("put", key=b"k", value=b"v")` runs a command and returns its result."""

    def __init__(self, driver: Driver, endpoints: list[str], **options: object) -> None:
        self.driver, self.language, self.name = driver, driver.language, driver.new_name()
        self._closed = False
        self("open", endpoints=endpoints, **{"timeout_ms": CALL_SECONDS * 1000, **options})

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self("close")

    def __call__(self, op: str, **fields: object) -> Json:
        return self.start(op, **fields).answer()

    def start(self, op: str, **fields: object) -> Pending:
        return self.driver.start({"op": op, "client": self.name, **fields})

    def cancel(self, pending: Pending) -> None:
        self.driver.start({"op": "cancel", "target": pending.id}).answer()

    def create(self, op: str, **fields: object) -> Handle:
        """Create a handle and wait for the result."""
        handle = Handle(self, op, **fields)
        handle.created.answer()
        return handle


class Connect(Protocol):
    def __call__(self, language: str, endpoints: list[str], **options: object) -> Client: ...


class Handle:
    """A watch, lease, lock, candidate or observer. `created` is the command that creates it."""

    def __init__(self, client: Client, op: str, **fields: object) -> None:
        self.client, self.name = client, client.driver.new_name()
        self.notices = client.driver.notices[self.name]
        self.created = client.start(op, handle=self.name, **fields)

    def __getitem__(self, field: str) -> Any:
        return self.created.answer()[field]

    def end(self) -> None:
        self.client("end", handle=self.name)

    def events(self, at_least: int = 0) -> list[Json]:
        """The events of a watch so far, once there are enough."""

        def received() -> list[Json]:
            notices = list(self.notices)
            assert all("events" in notice for notice in notices), f"{self.client.language}: {notices[-1]}"
            return [event for notice in notices for event in notice["events"]]

        eventually(lambda: len(received()) >= at_least, what=f"event {at_least} in {self.client.language}")
        return received()

    def notice(self, field: str) -> Any:
        """Wait until the last notice has this field, and return its value."""
        eventually(lambda: self.notices and field in self.notices[-1], what=f"{field} in {self.client.language}")
        return self.notices[-1][field]
