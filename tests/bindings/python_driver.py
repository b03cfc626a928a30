"""The driver (DRIVER.md) of the asyncio client. sync_driver.py replaces the parts in which the clients differ."""

from __future__ import annotations

import asyncio
import contextlib
import json
import operator
import socket
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from kvorum import aio, errors, txn
from kvorum import etcd_pb2 as pb
from kvorum.core import api
from kvorum.core.client_urls import ClientUrl, GrpcOptions
from kvorum.recipes import Leader
from kvorum.recipes import aio as aio_recipes
from kvorum.results import DeleteEvent, Event
from tests.bindings.driven_updates import Updates
from tests.support import shared_name

Json = dict[str, Any]

_CLASSES = {
    errors.Refused: "refused",
    errors.Unavailable: "unavailable",
    errors.Ambiguous: "ambiguous",
    asyncio.CancelledError: "cancelled",
    BaseException: "other",
}
_RELATIONS = {"=": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}
_OPEN_OPTIONS = ("discover", "exactly_once", "user", "password", "curve_server_key", "curve_client_key")
_RANGE_OPTIONS = ("serializable", "keys_only", "count_only", "sort_order", "sort_target")
LINE_BYTES_MAX = 64 << 20
BLOCK_SECONDS = 4
SLOW_SECONDS = 0.01
_OUTPUT = threading.Lock()


class Fatal(BaseException):
    """What a `fatal` listener raises."""


def emit(message: Json) -> None:
    with _OUTPUT:
        print(json.dumps(message), flush=True)


def error_json(error: BaseException) -> Json:
    found: Json = {"class": next(name for kind, name in _CLASSES.items() if isinstance(error, kind))}
    if isinstance(error, errors.Compacted):
        found["compact_revision"] = str(error.compact_revision)
    if isinstance(error, errors.KvorumError):
        return found | {"code": int(error.code), "text": error.text}
    return found | {"text": repr(error)}


def pair_json(kv: Any) -> Json:
    numbers = {"create": kv.create_revision, "mod": kv.mod_revision, "version": kv.version, "lease": kv.lease}
    return {"key": kv.key.hex(), "value": kv.value.hex()} | {name: str(number) for name, number in numbers.items()}


def event_json(event: Event) -> Json:
    kind = "delete" if isinstance(event, DeleteEvent) else "put"
    return {"type": kind, "pair": pair_json(event.kv), "prev": event.prev_kv and pair_json(event.prev_kv)}


def watch_options(command: Json) -> Any:
    return {
        "range_end": selection(command)[1],
        "start_revision": int(command.get("revision", 0)),
        "prev_kv": command.get("prev_kv", False),
        "filters": [command["filter"]] if "filter" in command else [],
    }


def leader_json(leader: Leader | None) -> Json:
    return {"leader": leader and {"key": leader.key.hex(), "value": leader.value.hex(), "token": str(leader.token)}}


def entries_json(entries: Any) -> list[Json]:
    """A deleted key has no value."""
    return [{"key": key.hex()} | ({} if value is None else {"value": value.hex()}) for key, value in entries.items()]


def result_json(response: Any) -> Json:
    if isinstance(response, pb.RangeResponse):
        return {"pairs": [pair_json(kv) for kv in response.kvs], "count": str(response.count), "more": response.more}
    if isinstance(response, pb.PutResponse):
        return {"prev": pair_json(response.prev_kv) if response.HasField("prev_kv") else None}
    if isinstance(response, pb.DeleteRangeResponse):
        return {"deleted": str(response.deleted), "prev": [pair_json(kv) for kv in response.prev_kvs]}
    results = [result_json(getattr(op, op.WhichOneof("response"))) for op in response.responses]
    return {"succeeded": response.succeeded, "results": results}


def with_revision(response: Any) -> Json:
    return {"revision": str(response.header.revision)} | result_json(response)


def selection(command: Json) -> tuple[bytes, bytes]:
    key = bytes.fromhex(command["key"])
    return txn.prefix_range(key) if command.get("prefix") else (key, bytes.fromhex(command.get("end", "")))


def range_options(command: Json) -> Any:
    numbers = {name: int(command[name]) for name in ("revision", "limit") if name in command}
    return numbers | {name: command[name] for name in _RANGE_OPTIONS if name in command}


def put_arguments(command: Json) -> tuple[bytes, bytes, int, bool]:
    key, value = bytes.fromhex(command["key"]), bytes.fromhex(command["value"])
    return key, value, int(command.get("lease", 0)), command.get("prev_kv", False)


def grpc_only(endpoint: str) -> ClientUrl:
    """What a client makes of a client port if the native port that it names is unreachable."""
    return ClientUrl(f"http://{endpoint}", GrpcOptions(is_library=True))


def timeout(command: Json) -> float | None:
    return command["timeout_ms"] / 1000 if "timeout_ms" in command else None


class Commands:
    """Each `do_` method runs the command of that name."""

    client_class: Any = aio.Client
    recipes: Any = aio_recipes

    def __init__(self) -> None:
        self.running: dict[int, asyncio.Task[None]] = {}
        self.clients: dict[str, Any] = {}
        self._roots: dict[str, Any] = {}
        self._handles: dict[str, str] = {}  # the client of each handle that has not ended
        self._leases: dict[str, Any] = {}
        self._holders: dict[str, Any] = {}
        self._views: dict[str, Any] = {}
        self._enders: dict[str, Callable[[], Awaitable[object]]] = {}
        self._updates = Updates(emit)

    async def call(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a method of the binding that waits."""
        return await method(*args, **kwargs)

    def block(self, handle: str) -> None:
        time.sleep(BLOCK_SECONDS)

    def notify(self, command: Json, notice: Json) -> None:
        """The listener of the handle that `command` has created."""
        handle, listener = command["handle"], command.get("listener")
        if handle not in self._handles:
            return
        emit({"notice": handle} | notice)
        if listener == "block":
            self.block(handle)
        elif listener == "slow":
            time.sleep(SLOW_SECONDS * len(notice.get("events", ())))
        elif listener and "error" not in notice:
            raise {"raise": RuntimeError, "fatal": Fatal}[listener]("the listener fails")

    async def run(self, command: Json) -> None:
        if command["op"] in ("lease", "watch", "lock", "try_lock", "campaign", "observe", "view", "on_connection"):
            self._handles[command["handle"]] = command["client"]
        try:
            result = await getattr(self, f"do_{command['op']}")(self.clients.get(command.get("client", "")), command)
        except (Exception, asyncio.CancelledError) as error:
            emit({"id": command["id"], "error": error_json(error)})
        else:
            emit({"id": command["id"], "ok": result or {}})
        del self.running[command["id"]]

    async def do_open(self, _: None, command: Json) -> None:
        options = {name: command[name] for name in _OPEN_OPTIONS if name in command}
        if "timeout_ms" in command:
            options["timeout"] = timeout(command)
        for name in {"curve_server_key_data", "curve_client_key_data"} & command.keys():
            options[name] = command[name].encode() if command.get("curve_bytes") else command[name]
        options["spread"] = command.get("spread", False)
        endpoints = command["endpoints"]
        if command.get("shared_name"):
            socket.getaddrinfo = shared_name.getaddrinfo
        if command.get("grpc"):
            endpoints = [grpc_only(endpoint) for endpoint in endpoints]
        client = self._roots[command["client"]] = self.client_class(endpoints, **options)
        if "namespace" in command:
            client = client.namespace(bytes.fromhex(command["namespace"]))
        self.clients[command["client"]] = client

    async def do_close(self, _: object, command: Json) -> None:
        del self.clients[command["client"]]
        self._handles = {handle: name for handle, name in self._handles.items() if name != command["client"]}
        await self.call(self._roots.pop(command["client"]).close)

    async def do_cancel(self, _: None, command: Json) -> None:
        if task := self.running.get(command["target"]):
            task.cancel()

    async def do_connected(self, client: Any, _: Json) -> Json:
        return {"connected": client.is_connected}

    async def do_on_connection(self, client: Any, command: Json) -> None:
        remove = client.on_connection_change(lambda connected: self.notify(command, {"connected": connected}))

        async def end() -> None:
            remove()

        self._enders[command["handle"]] = end

    # ---- keys

    async def do_get(self, client: Any, command: Json) -> Json:
        options = range_options(command)
        return with_revision(
            await self.call(client.get_range_response, *selection(command), timeout=timeout(command), **options)
        )

    async def do_stream(self, client: Any, command: Json) -> Json:
        parts = client.stream(
            txn.range_request(*selection(command), **range_options(command)), timeout=timeout(command)
        )
        return {"pairs": [pair_json(kv) async for part in parts for kv in part.kvs]}

    async def do_put(self, client: Any, command: Json) -> Json:
        return with_revision(await self.call(client.put, *put_arguments(command), timeout=timeout(command)))

    async def do_delete(self, client: Any, command: Json) -> Json:
        prev_kv = command.get("prev_kv", False)
        return with_revision(
            await self.call(client.delete_range, *selection(command), prev_kv, timeout=timeout(command))
        )

    async def do_txn(self, client: Any, command: Json) -> Json:
        request: Any = api.transaction(*self._txn_arguments(command), timeout=timeout(command))
        return with_revision(await self.call(client.call, request._replace(read=pb.TxnResponse.FromString)))

    def _txn_arguments(self, command: Json) -> tuple[list[pb.Compare], list[pb.RequestOp], list[pb.RequestOp]]:
        then, otherwise = ([self._operation(op) for op in command.get(name, ())] for name in ("then", "else"))
        return [self._comparison(one) for one in command.get("if", ())], then, otherwise

    def _comparison(self, one: Json) -> Any:
        if "held" in one:
            holder = self._holders[one["held"]]
            return holder.held if isinstance(holder, self.recipes.Hold) else holder.mandate
        operand = bytes.fromhex(one["operand"]) if one["target"] == "value" else int(one["operand"])
        return _RELATIONS[one["is"]](getattr(txn, one["target"])(*selection(one)), operand)

    def _operation(self, command: Json) -> pb.RequestOp:
        if command["op"] == "get":
            return txn.get(*selection(command), **range_options(command))
        if command["op"] == "put":
            return txn.put(*put_arguments(command))
        if command["op"] == "delete":
            return txn.delete(*selection(command), command.get("prev_kv", False))
        return txn.txn(*self._txn_arguments(command))

    async def do_update(self, client: Any, command: Json) -> Json:
        function = self._updates.awaiting if isinstance(client, aio.Client) else self._updates.blocking
        result = await self.call(client.update, lambda update: function(command, update), timeout=timeout(command))
        return {"value": result}

    async def do_in_update(self, _: object, command: Json) -> Json:
        return await self._updates.perform(command, self.call)

    async def do_compact(self, client: Any, command: Json) -> None:
        await self.call(client.compact, int(command["revision"]), timeout=timeout(command))

    # ---- leases

    async def do_grant(self, client: Any, command: Json) -> Json:
        granted = await self.call(client.lease_grant, int(command["ttl"]), timeout=timeout(command))
        return {"lease": str(granted.ID), "ttl": str(granted.TTL)}

    async def do_revoke(self, client: Any, command: Json) -> None:
        await self.call(client.revoke_lease, int(command["lease"]), timeout=timeout(command))

    async def do_time_to_live(self, client: Any, command: Json) -> Json:
        info = await self.call(client.get_lease_info, int(command["lease"]), timeout=timeout(command))
        return {"ttl": str(info.TTL), "granted": str(info.grantedTTL), "keys": [key.hex() for key in info.keys]}

    async def do_lease(self, client: Any, command: Json) -> Json:
        lease = await self.call(
            client.lease, int(command["ttl"]), on_lost=self._on_lost(command), timeout=timeout(command)
        )
        self._leases[command["handle"]] = lease
        self._enders[command["handle"]] = lambda: self.call(lease.revoke)
        return {"lease": str(lease.id), "ttl": str(lease.ttl)}

    def _on_lost(self, command: Json) -> Callable[[object], None]:
        return lambda _: self.notify(command, {"lost": True})

    # ---- watches, locks and elections

    async def do_watch(self, client: Any, command: Json) -> None:
        responses = client.watch_response(selection(command)[0], **watch_options(command))
        await responses.start()

        async def notices() -> AsyncIterator[Json]:
            async with responses:
                async for response in responses:
                    if response.events:
                        yield {"events": [event_json(event) for event in response.events]}

        self._forward(command, notices())

    def _contender(self, recipe: Any, client: Any, command: Json) -> Any:
        lease = self._leases[command["lease_handle"]] if "lease_handle" in command else None
        name, ttl = bytes.fromhex(command["name"]), int(command.get("ttl", 60))
        return recipe(client, name, ttl, lease=lease, on_lost=self._on_lost(command))

    async def do_lock(self, client: Any, command: Json) -> Json:
        return await self._lock(client, command, timeout(command))

    async def do_try_lock(self, client: Any, command: Json) -> Json:
        try:
            return await self._lock(client, command, 0)
        except TimeoutError:
            return {}

    async def _lock(self, client: Any, command: Json, seconds: float | None) -> Json:
        hold = await self.call(self._contender(self.recipes.Lock, client, command).take, seconds)
        self._holders[command["handle"]] = hold
        self._enders[command["handle"]] = lambda: self.call(hold.release)
        return {"token": str(hold.token), "key": hold.key.hex()}

    async def do_abandon(self, client: Any, command: Json) -> None:
        """An application that gets the lock in time uses it as usual."""
        lock = self._contender(self.recipes.Lock, client, command)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout(command)):
                hold = await self.call(lock.take)
            await self.call(hold.release)

    async def do_held(self, _: object, command: Json) -> Json:
        holder = self._holders[command["handle"]]
        return {"held": holder.is_acquired() if isinstance(holder, self.recipes.Hold) else holder.leads}

    async def do_campaign(self, client: Any, command: Json) -> Json:
        election = self._contender(self.recipes.Election, client, command)
        if not await self.call(election.campaign, bytes.fromhex(command["value"]), timeout(command)):
            raise TimeoutError
        self._holders[command["handle"]] = election
        self._enders[command["handle"]] = lambda: self.call(election.close)
        return {"token": str(election.token), "key": election.mandate.key.hex()}

    async def do_proclaim(self, _: object, command: Json) -> None:
        await self.call(self._holders[command["handle"]].proclaim, bytes.fromhex(command["value"]))

    async def do_leader(self, client: Any, command: Json) -> Json:
        return leader_json(await self.call(self.recipes.Election(client, bytes.fromhex(command["name"])).leader))

    async def do_observe(self, client: Any, command: Json) -> None:
        leaders = self.recipes.Election(client, bytes.fromhex(command["name"])).observe()
        self._forward(command, (leader_json(leader) async for leader in leaders))

    # ---- views and services

    def _service(self, client: Any, command: Json) -> Any:
        options = {"root": bytes.fromhex(command["root"])} if "root" in command else {}
        return self.recipes.Service(client, bytes.fromhex(command["name"]), **options)

    async def start_view(self, make: Callable[[], Any]) -> Any:
        view = make()
        await view.start()
        return view

    async def do_view(self, client: Any, command: Json) -> None:
        if "name" in command:
            view = await self.start_view(self._service(client, command).view)
        else:
            view = await self.start_view(lambda: self.recipes.View(client, bytes.fromhex(command["key"])))
        view.on_change(lambda changed: self.notify(command, {"changes": entries_json(changed)}))
        self._views[command["handle"]] = view
        self._enders[command["handle"]] = lambda: self.call(view.close)

    async def do_view_read(self, _: object, command: Json) -> Json:
        view = self._views[command["handle"]]
        return {"revision": str(view.revision), "entries": entries_json(view)}

    async def do_view_get(self, _: object, command: Json) -> Json:
        pair = self._views[command["handle"]].meta(bytes.fromhex(command["key"]))
        return {"pair": pair and pair_json(pair)}

    async def do_view_wait(self, _: object, command: Json) -> Json:
        view = self._views[command["handle"]]
        return {"reached": await self.call(view.wait, int(command["revision"]), timeout(command))}

    async def do_view_current(self, _: object, command: Json) -> Json:
        return {"current": self._views[command["handle"]].is_current}

    async def do_register(self, client: Any, command: Json) -> Json:
        options: Json = {"metadata": bytes.fromhex(command["value"])} if "value" in command else {}
        if "ttl" in command:
            options["ttl"] = int(command["ttl"])
        instance = await self.call(self._service(client, command).register, bytes.fromhex(command["key"]), **options)
        self._enders[command["handle"]] = lambda: self.call(instance.close)
        return {"key": instance.key.hex()}

    async def do_instances(self, client: Any, command: Json) -> Json:
        return {"entries": entries_json(await self.call(self._service(client, command).instances))}

    # ---- all handles

    async def do_end(self, _: object, command: Json) -> None:
        self._holders.pop(command["handle"], None)
        self._handles.pop(command["handle"], None)
        await self._enders.pop(command["handle"])()

    def _forward(self, command: Json, notices: AsyncIterator[Json]) -> None:
        async def forward() -> None:
            try:
                async for notice in notices:
                    self.notify(command, notice)
            except (Exception, Fatal) as error:
                self.notify(command, {"error": error_json(error)})

        async def end() -> None:
            task.cancel()
            await asyncio.wait([task])

        task = asyncio.create_task(forward())
        self._enders[command["handle"]] = end


async def main(commands: Commands) -> None:
    lines = asyncio.StreamReader(limit=LINE_BYTES_MAX)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async for line in lines:
        command = json.loads(line)
        commands.running[command["id"]] = asyncio.create_task(commands.run(command))
    for name in list(commands.clients):
        await commands.do_close(None, {"client": name})


if __name__ == "__main__":
    asyncio.run(main(Commands()))
