"""The settings for distributed tracing, which are the same as etcd's."""

from __future__ import annotations

from typing import NamedTuple

from cluster.config.values import Get, Warn, between, boolean


class Tracing(NamedTuple):
    """Where spans are exported, and which calls are sampled. cluster/gateway/tracing.py creates the spans."""

    address: str  # HOST:PORT of an OpenTelemetry collector
    service: str
    instance: str  # "": the spans have no instance id
    per_million: int  # sampling rate for calls whose client sends no trace context


def resolve(get: Get, warn: Warn) -> Tracing | None:
    """The tracing settings; None if tracing is disabled. Raises ConfigError."""
    if not boolean("enable-distributed-tracing", get):
        return None
    per_million = between("distributed-tracing-sampling-rate", get, 0, 1_000_000)
    address = get("distributed-tracing-address")
    host, _, port = address.rpartition(":")
    if not host or "/" in host or not (port.isascii() and port.isdecimal() and 1 <= int(port) <= 65535):
        warn(f"--distributed-tracing-address {address!r}: expected HOST:PORT; no call is traced")
        return None
    service = get("distributed-tracing-service-name")
    instance = get("distributed-tracing-instance-id")
    return Tracing(address, service, instance, per_million)
