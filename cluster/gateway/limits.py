"""Computes the limits of the gateway's edge, and logs when they cause clients to be rejected.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

from collections.abc import Mapping

from cluster.config.node import NodeConfig
from cluster.runtime import log
from native.edge import Limits
from storage.sizes.memory import SIZES

OWN_DESCRIPTORS = 150
"""File descriptors reserved for other uses than clients, as in etcd. At most a quarter of the limit is reserved."""
LOG_SECONDS = 60.0


def edge_limits(config: NodeConfig, descriptors: int) -> Limits:
    """The edge's limits for this configuration.

    `descriptors` is the soft RLIMIT_NOFILE, which the supervisor has raised to the hard limit. The memory limits for
    incomplete requests are set above what HTTP/2 flow control lets clients send (native/src/edge/edge_flow.c).
    """
    message_max = config.max_request_bytes + (512 << 10)
    # The limit for one connection covers the smallest windows of all its streams, and the connection's window.
    narrow_windows = 2 * Limits.stream_window_min * min(config.streams_max, SIZES.streams)
    inbound = max(SIZES.arriving // 4, 4 * message_max, 2 * (narrow_windows + 2 * SIZES.connection_window))
    # The limit for all connections is at least 1.5 times `inbound`, and at least 3 times if memory allows.
    inbound_max = max(SIZES.arriving, min(3 * inbound, SIZES.arriving_max), inbound * 3 // 2)
    return Limits(
        connections_max=descriptors - min(OWN_DESCRIPTORS, descriptors // 4),
        message_max=message_max,
        connection_window=SIZES.connection_window,
        passed_max=SIZES.passed // config.gateway_processes,
        inbound_connection_max=inbound,
        inbound_max=inbound_max,
        outbound_max=max(SIZES.streamed, 4 * message_max),
        memory_max=SIZES.unread_max + inbound_max,
        handshake_ms=5_000,
        streams_max=config.streams_max,
        ping_min_ms=config.keepalive_min_ms,
        keepalive_ms=config.keepalive_ms,
        keepalive_timeout_ms=config.keepalive_timeout_ms,
    )


def _texts(limits: Limits) -> dict[str, str]:
    """The log message for each limit counter in struct edge_stats."""
    return {
        "over_connections_max": f"the limit of {limits.connections_max} connections is reached, so one was closed or "
        "refused; it is derived from the open files limit (ulimit -Hn, LimitNOFILE)",
        "over_descriptors": f"no file descriptor is free (fs.file-max, or ulimit -Hn) below the limit of "
        f"{limits.connections_max} connections, so a connection was refused",
        "over_streams_max": f"a connection has reached --max-concurrent-streams={limits.streams_max}, so its further "
        "calls wait or are refused",
        "over_inbound_connection_max": f"the limit of {limits.inbound_connection_max} bytes of unfinished requests on "
        "one connection is reached, so a call was refused",
        "over_inbound_max": f"the limit of {limits.inbound_max} bytes of unfinished requests on all connections is "
        "reached, so a call was refused or the connection with the most such bytes was closed",
        "dropped": f"clients have not read {SIZES.unread} bytes of responses, or the memory for requests and responses "
        "is used up, so the connection that held the most was closed",
        "over_memory_max": f"the limit of {limits.memory_max} bytes of memory for requests and responses is reached, "
        "so a client was refused or disconnected",
        "over_assembly_ms": f"a call was ended: its request did not arrive within the limit of {limits.assembly_ms} ms",
        "over_frame_budget": f"a connection was closed: it pinged more often than --grpc-keepalive-min-time="
        f"{limits.ping_min_ms}ms allows, or was over the limit of {limits.reset_rate} cancelled calls or "
        f"{limits.noise_rate} empty frames a second, or of {limits.continuations_max} CONTINUATION frames",
    }


class LimitLog:
    """Logs each limit that has rejected clients, at most once per LOG_SECONDS."""

    def __init__(self, limits: Limits) -> None:
        self._texts = _texts(limits)
        self._logged = dict.fromkeys(self._texts, 0)
        self._quiet_until = dict.fromkeys(self._texts, float("-inf"))

    def check(self, stats: Mapping[str, int], now: float) -> None:
        """Log each limit whose counter has risen. `stats` are the edge's counters, and `now` is monotonic seconds."""
        for name, text in self._texts.items():
            count = stats[name] - self._logged[name]
            if count and now >= self._quiet_until[name]:
                self._logged[name] = stats[name]
                self._quiet_until[name] = now + LOG_SECONDS
                log.warn(f"client port: {text}" + (f" ({count} times)" if count > 1 else ""))
