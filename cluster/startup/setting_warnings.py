"""The warnings about a node's settings. A start logs them, and `kvorum node --check` prints them."""

from __future__ import annotations

import socket
from collections.abc import Iterator

from cluster.config import exposure, listeners
from cluster.config.node import QUOTA_BYTES_MAX, REQUEST_BYTES_SUGGESTED, NodeConfig
from cluster.runtime import memory_limit
from storage.sizes.measuring import disk_sizes


def find(config: NodeConfig) -> Iterator[str]:
    """Yield the warnings about `config`, which is the result of exposure.restrict().

    As a side effect, this sets the process's cache and buffer sizes from the memory limit (`memory_limit.fit`).
    """
    yield from config.warnings
    if (quota := config.quota_backend_bytes) > QUOTA_BYTES_MAX:
        yield f"--quota-backend-bytes={quota} exceeds the suggested maximum of {QUOTA_BYTES_MAX} bytes"
    if (size := config.max_request_bytes) > REQUEST_BYTES_SUGGESTED:
        yield f"--max-request-bytes={size} exceeds the suggested maximum of {REQUEST_BYTES_SUGGESTED} bytes"
    if config.force_new_cluster:
        yield (
            "--force-new-cluster applies to every start, so remove it from the settings before you add members. It "
            "would remove them when they are down, and lose their newer writes"
        )
    has_peer_tls = config.peer_tls.certificate or config.peer_tls.unchecked
    if has_peer_tls and not all(map(listeners.encrypted, config.listen_peers)):
        yield (
            "the other members send to this one WITHOUT encryption, because --listen-peer-urls has http://; "
            "change it to https:// to use the configured certificate"
        )
    if config.peer_source and (reason := _bind_failure(config.peer_source)):
        yield (
            f"SetMemberLocalAddr has no effect while this host cannot use {config.peer_source} ({reason}); "
            "add the address to the host, or set the feature gate SetMemberLocalAddr=false"
        )
    yield from exposure.warnings(config)
    limit = memory_limit.fit(config)
    yield from filter(None, (memory_limit.shortage(limit), disk_sizes(config.data_dir).shortage()))


def _bind_failure(address: str) -> str:
    """Why a socket cannot have this IP address; "" if it can."""
    try:
        family, kind, _, _, local = socket.getaddrinfo(address, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(local)
    except OSError as error:
        return error.strerror or str(error)
    return ""
