"""Reads a node's batches from a plain ZeroMQ socket."""

from __future__ import annotations

import zmq

from kvorum import wire


def next_batch(socket: zmq.Socket[bytes], seconds: float = 40.0) -> list[wire.Record]:
    """Skips the empty frames with which a node checks, at any time, that a client is still connected."""
    while socket.poll(int(seconds * 1000)):
        if frame := socket.recv():
            return wire.decode(frame)
    raise TimeoutError(f"no batch within {seconds} s")
