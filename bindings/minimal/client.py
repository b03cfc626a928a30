"""A minimal kvorum client: a put, a get, a lease and a watch at one node (docs/develop/write-a-client.md).

It needs only pyzmq, because it encodes protobuf itself. The field numbers are those of kvorum/etcd.proto.
"""

import itertools
import struct
import sys
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import zmq

HEADER = struct.Struct("<IBBHQ")  # length, method, kind, status, id
HELLO, RANGE, PUT, WATCH, LEASE_GRANT, LEASE_REVOKE, LEASE_KEEP_ALIVE = 1, 2, 3, 7, 8, 9, 10
CALL, STREAM_OPEN, STREAM_MESSAGE = 0, 2, 3
KEY = b"minimal/greeting"
Fields = defaultdict[int, list[Any]]
ids = itertools.count(1)


def varint(number: int) -> bytes:
    """Protobuf's encoding of an unsigned integer: seven bits in each byte, the lowest first."""
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_varint(stream: Iterator[int], first: int) -> int:
    """The integer that begins with the byte `first` and continues in `stream`."""
    return first if first < 128 else first & 127 | read_varint(stream, next(stream)) << 7


def encode(fields: dict[int, int | bytes]) -> bytes:
    """A protobuf message from {field number: integer or bytes}."""
    message = b""
    for number, value in fields.items():
        if isinstance(value, int):
            message += varint(number << 3) + varint(value)
        else:
            message += varint(number << 3 | 2) + varint(len(value)) + value
    return message


def decode(message: bytes) -> Fields:
    """{field number: [integers or bytes]} from a protobuf message. A field with its default value has an empty list."""
    fields: Fields = defaultdict(list)
    stream = iter(message)
    for first in stream:
        tag = read_varint(stream, first)
        number = read_varint(stream, next(stream))
        is_length = tag & 7 == 2
        fields[tag >> 3].append(bytes(itertools.islice(stream, number)) if is_length else number)
    return fields


class Connection:
    """A DEALER socket with one request or stream in flight. Any failure ends the program."""

    def __init__(self, endpoint: str) -> None:
        self.socket: zmq.Socket[bytes] = zmq.Context.instance().socket(zmq.DEALER)
        self.socket.setsockopt(zmq.RECONNECT_IVL, -1)
        self.socket.setsockopt(zmq.IMMEDIATE, 1)
        self.socket.setsockopt(zmq.LINGER, 0)
        self.socket.connect(endpoint)

    def send(self, method: int, kind: int, id: int, payload: bytes = b"") -> None:
        """Send a batch of one record."""
        if not self.socket.poll(2000, zmq.POLLOUT):
            sys.exit("no connection within 2 s: the request was not sent")
        self.socket.send(HEADER.pack(len(payload), method, kind, 0, id) + payload, zmq.DONTWAIT)

    def receive(self, id: int) -> Iterator[Fields]:
        """Yield the message of each record that arrives with this ID."""
        while self.socket.poll(10_000):
            batch = self.socket.recv()
            while batch:  # an empty frame has no records
                length, _method, _kind, status, record_id = HEADER.unpack_from(batch)
                payload = batch[HEADER.size : HEADER.size + length]
                batch = batch[HEADER.size + length :]
                if status:
                    sys.exit(f"error {status}: {payload.decode()}")
                if record_id == id:
                    yield decode(payload)
        sys.exit("no response within 10 s: the request may have been applied")

    def call(self, method: int, request: dict[int, int | bytes]) -> Fields:
        """Send a request and return its response."""
        id = next(ids)
        self.send(method, CALL, id, encode(request))
        return next(self.receive(id))


def watch(endpoint: str, key: bytes) -> Iterator[Fields]:
    """Yield the WatchResponses for a key, from a connection of their own. The first says that the watch is created."""
    watches = Connection(endpoint)
    hello = watches.call(HELLO, {1: 1, 4: True})  # protocol, watches
    if not hello[9]:  # watches
        sys.exit("this node is too old to serve watches on its request port")
    stream = next(ids)
    watches.send(WATCH, STREAM_OPEN, stream)
    watches.send(WATCH, STREAM_MESSAGE, stream, encode({1: encode({1: key})}))  # create_request.key
    for response in watches.receive(stream):
        if response[4]:  # canceled
            sys.exit(f"the watch was canceled: {b''.join(response[6]).decode()}")  # cancel_reason
        yield response


def main(endpoint: str) -> None:
    calls = Connection(endpoint)
    calls.call(HELLO, {1: 1})  # protocol
    responses = watch(endpoint, KEY)
    next(responses)  # the watch sees every change from now on

    lease = calls.call(LEASE_GRANT, {1: 10})[2][0]  # TTL → ID
    header = calls.call(PUT, {1: KEY, 2: b"hello", 3: lease})[1][0]  # key, value, lease → header
    print("put at revision", decode(header)[3][0])
    for pair in calls.call(RANGE, {1: KEY})[2]:  # key → kvs
        print("got", b"".join(decode(pair)[5]).decode())  # value
    ttl = calls.call(LEASE_KEEP_ALIVE, {1: lease})[3]  # ID → TTL
    if not ttl:
        sys.exit("the lease has expired")
    print("renewed the lease for", ttl[0], "s")
    calls.call(LEASE_REVOKE, {1: lease})  # ID; this deletes the key

    for response in responses:
        for event in response[11]:  # events
            if decode(event)[1]:  # type
                print("watch saw DELETE")
                return
            print("watch saw PUT")


if __name__ == "__main__":
    if len(sys.argv) != 2 or not sys.argv[1].startswith("tcp://"):
        sys.exit("usage: client.py tcp://HOST:PORT")
    try:
        main(sys.argv[1])
    except zmq.ZMQError as error:
        sys.exit(str(error))
