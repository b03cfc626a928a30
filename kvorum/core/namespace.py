"""The translation of requests and responses for a client's view under a key prefix. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

from kvorum import etcd_pb2 as pb
from kvorum.core.api import Request
from kvorum.core.watch import WatchOptions
from kvorum.keys import prefix_end
from kvorum.results import WatchResponse
from kvorum.txn import Key, to_bytes
from kvorum.wire import DEFINITIONS, METHODS, Method

T = TypeVar("T")


def _has_keys(method: int) -> bool:
    return method in DEFINITIONS and DEFINITIONS[method].namespaced


class Namespace:
    """Adds `prefix` to the keys of requests, and removes it from those of responses."""

    def __init__(self, prefix: bytes) -> None:
        self.prefix = prefix

    def request(self, request: Request[T]) -> Request[T]:
        if not _has_keys(request.method):
            return request

        def read(reply: bytes) -> T:
            return request.read(self.reply(request.method, reply))

        return request._replace(payload=self.payload(request.method, request.payload), read=read)

    def payload(self, method: int, payload: bytes) -> bytes:
        if not _has_keys(method):
            return payload
        message = METHODS[Method(method)].request.FromString(payload)
        self._add(message)
        return bytes(message.SerializeToString())

    def reply(self, method: int, reply: bytes) -> bytes:
        if not _has_keys(method):
            return reply
        message = METHODS[Method(method)].response.FromString(reply)
        self._remove(message)
        return bytes(message.SerializeToString())

    def watch(self, key: Key, options: WatchOptions) -> tuple[bytes, WatchOptions]:
        start, end = self.range(to_bytes(key), to_bytes(options.get("range_end") or b""))
        return start or self.prefix, {**options, "range_end": end}

    def watch_response(self, response: WatchResponse) -> WatchResponse:
        """The response without the prefix in its keys. It is a copy, because several watches can share the events."""
        copy = pb.WatchResponse(events=response._wire)
        for event in copy.events:
            self._remove(event)
        return WatchResponse(response.header, copy.events)

    def check_undo(self, options: Mapping[str, object]) -> None:
        if self.prefix and any(options.get(name) for name in ("archive", "snapshot", "state_file")):
            raise ValueError("an undo with an archive, a snapshot or a state file needs a client without a namespace")

    def range(self, key: bytes, end: bytes) -> tuple[bytes, bytes]:
        """Translate a key and a range end of the namespace into those of the whole keyspace.

        Both get the prefix, with three exceptions. A single empty key stays empty, so that it is refused as without a
        namespace. An end of one zero byte, etcd's "no upper bound", becomes the end of the namespace. A start of one
        zero byte, etcd's "from the first key", becomes the prefix itself, unless the end is the byte 1: that range
        means the keys that begin with a zero byte.
        """
        if not end:
            return key and self.prefix + key, b""
        start = self.prefix if key == b"\0" and end != b"\1" and self.prefix else self.prefix + key
        return start, prefix_end(self.prefix) if end == b"\0" else self.prefix + end

    def _add(self, message: Any) -> None:
        match message:
            case pb.RangeRequest() | pb.DeleteRangeRequest() | pb.Compare():
                message.key, message.range_end = self.range(message.key, message.range_end)
            case pb.PutRequest() | pb.KeyHistoryRequest():
                message.key, _ = self.range(message.key, b"")
            case pb.ListRequest() | pb.UsageRequest():
                message.prefix = self.prefix + message.prefix
            case pb.TxnRequest():
                for part in (*message.compare, *message.success, *message.failure):
                    self._add(part)
            case pb.RequestOp() if which := message.WhichOneof("request"):
                self._add(getattr(message, which))

    def _remove(self, message: Any) -> None:
        """Remove the prefix from the keys in a message and in all messages within it."""
        match message:
            case pb.KeyValue():
                message.key = message.key.removeprefix(self.prefix)
            case pb.KeyUsage():
                message.name = message.name.removeprefix(self.prefix)
            case pb.LeaseTimeToLiveResponse():
                message.keys[:] = self._inside(message.keys)
            case pb.ListResponse():
                message.names[:] = self._inside(message.names)
            case _:
                for field, value in message.ListFields():
                    if field.message_type is not None and field.name != "header":
                        parts = [value] if hasattr(value, "ListFields") else value
                        for part in parts:
                            self._remove(part)

    def _inside(self, keys: Iterable[bytes]) -> list[bytes]:
        return [key.removeprefix(self.prefix) for key in keys if key.startswith(self.prefix)]
