"""Forwards plain calls between the edge and the apply process, without Python (native/src/edge/relay.h).

The *edge* is the gateway's gRPC server in C. A *plain call* is one that it can pass on unchanged, because it has no
metadata such as a token. While few calls are in flight, this saves each of them the turns of the gateway's loop in
Python.
"""

from __future__ import annotations

import errno

from native import _poller
from native._edge import ffi, lib
from native.edge import Edge
from native.poller import Poller


class Relay:
    """Replaces the gateway's poll, and forwards calls while it waits.

    Args:
      edge, apply, watch: the source numbers in `poller` of the edge's descriptor, and of the Dealers to the apply
        process and the watch process.
      few: with this many calls in flight, Python takes over and batches them.
    """

    def __init__(self, front: Edge, poller: Poller, edge: int, apply: int, watch: int, few: int) -> None:
        self._used = front, poller  # they must outlive the C struct
        # The poller is another cffi module, with types of its own, so its functions and its struct are passed as
        # untyped addresses.
        functions = (_poller.ffi.addressof(_poller.lib, f"poller_{name}") for name in ("wait", "take", "send"))
        addresses = (ffi.cast("void *", int(_poller.ffi.cast("uintptr_t", one))) for one in functions)
        pointer = ffi.cast("void *", int(_poller.ffi.cast("uintptr_t", poller.pointer)))
        self._relay = ffi.new("struct relay *", [front.pointer, pointer, *addresses, edge, apply, watch, few])
        self._ready = ffi.new("uint64_t *")
        self._counted = 0

    def wait(self, which: int, milliseconds: int) -> int:
        """Wait like Poller.wait, and forward plain calls meanwhile.
        Returns the mask of the sources that need Python."""
        if lib.relay_wait(self._relay, which, milliseconds, self._ready) < 0 and ffi.errno != errno.EINTR:
            raise OSError(ffi.errno, "waiting for calls")
        ready: int = self._ready[0]
        return ready

    def pending_frames(self, source: int) -> list[bytes]:
        """Take the frames that the last `wait` has read from the socket `source`, but has left for Python to handle.

        Handle them before reading the socket again.
        """
        relay = self._relay
        if not relay.part_count or relay.part_source != source:
            return []
        found = [ffi.buffer(part.data, part.size)[:] for part in relay.parts[0 : relay.part_count]]
        relay.part_count = 0
        return found

    def newly_forwarded(self) -> int:
        """The number of calls forwarded to apply since this method was last called."""
        before = self._counted
        self._counted = self._relay.calls
        return int(self._counted - before)
