"""The ports of a node on a machine that it shares with other nodes.

etcd has two ports, and kvorum four more. A port is

    fixed      if a setting names its number. The node does not start without it
    chosen     if a setting names port 0. The kernel chooses a number, which stays while the node runs
    movable    if it is one of the four, and no setting names it. It has its default number if that is free.
               Otherwise the kernel chooses one

A fixed port of one node takes precedence over a movable port of another, in whatever order they start. The processes of
a node bind their ports late, and again after a crash, so a free port proves nothing. Instead, supervisors hold
*claims*: Unix sockets with abstract names. Like ports, these belong to a network namespace and end with their process.

    fixed:     bind NUMBER/fixed ──▶ connect to NUMBER/movable; if that succeeds, wait until the holder hangs up
    movable:   listen at NUMBER/movable ──▶ use the number unless NUMBER/fixed exists
               a connection arrives ──▶ move to another number ──▶ hang up

Each side makes its own claim before it looks for the other's, so at least one of them sees the other. A node moves only
for a process of its own user or of root. Where abstract sockets are forbidden, the first node to bind a port keeps it.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import struct
import time
from collections.abc import Iterable, Iterator

from cluster.config import listeners
from cluster.config.node import NodeConfig
from cluster.runtime import log

MOVE_SECONDS_MAX = 30.0
"""How long to wait until other nodes have given up this node's fixed ports."""
_REQUESTS_MAX = 16

_FIELDS = {
    "listen-peer-urls": ("listen_peers", ""),
    "listen-native-url": ("listen_native", "advertise_native"),
    "listen-watch-url": ("listen_watch", "advertise_watch"),
    "listen-broadcast-url": ("listen_broadcast", "advertise_broadcast"),
    "listen-metrics-urls": ("listen_metrics", ""),
    "listen-client-urls": ("listen_client", "advertise_client_urls"),
    "listen-client-http-urls": ("listen_http", ""),
}
"""For each setting, the fields of NodeConfig with its listeners and with what is advertised for them."""
_SHARED = ("listen-peer-urls", "listen-metrics-urls", "listen-client-urls", "listen-client-http-urls")
"""The settings that --socket-reuse-port applies to."""


class Ports:
    """Claims the ports of one node against other nodes on the machine, and holds the claims until `close`."""

    def __init__(self) -> None:
        self._held = contextlib.ExitStack()
        self._movable: dict[str, socket.socket] = {}  # claims on default numbers, by setting
        self._requests: list[socket.socket] = []

    def claim_all(self, config: NodeConfig) -> NodeConfig:
        """Claim all ports, and return `config` with their final numbers. Raises OSError, with a message for the
        operator, if one is in use."""
        fixed = [(setting, url) for setting, url in _listeners(config) if setting not in config.movable_ports]
        self._claim_fixed(url for _, url in fixed)
        chosen: dict[tuple[str, str], int] = {}  # http and https with the same host and port 0 share a number
        for setting, url in fixed:
            try:
                if listeners.path(url) or _port(url):
                    listeners.check_free(url, reuse_port=config.reuse_port and setting in _SHARED)
                    continue
                key = setting, listeners.host_and_port(url)[0]
                chosen[key] = chosen.get(key) or self._choose(url)
            except OSError as error:
                raise OSError(f"cannot listen on {url} (--{setting}): {error.strerror}") from error
            config = _renumber(config, setting, url, chosen[key])
            log.info(f"--{setting} has port 0: listening on {_with_port(url, chosen[key])}")
        for setting, url in _listeners(config):
            if setting in config.movable_ports and not self._claim_movable(setting, url):
                config = self.move(config, setting, "is taken")
        return config

    def requested(self) -> list[str]:
        """Accept other nodes' requests for this node's movable ports, and return the settings of those ports. The
        caller must then call `move` for each, stop listening on the old ports, and call `release`."""
        wanted = []
        for setting, claim in self._movable.items():
            with contextlib.suppress(BlockingIOError):
                for _ in range(_REQUESTS_MAX):
                    request = claim.accept()[0]
                    _, user, _ = struct.unpack("iII", request.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
                    if user in (0, os.geteuid()):
                        self._requests.append(request)
                        wanted.append(setting)
                        break
                    request.close()
        return wanted

    def move(self, config: NodeConfig, setting: str, why: str) -> NodeConfig:
        """Move a movable port to a number that the kernel chooses, and return the new configuration. Raises OSError."""
        url = next(url for name, url in _listeners(config) if name == setting)
        try:
            port = self._choose(url)
        except OSError as error:
            raise OSError(f"cannot listen on {url} (--{setting}): {error.strerror}") from error
        if claim := self._movable.pop(setting, None):
            self._requests.append(claim)
        log.warn(
            f"port {_port(url)}, the default of --{setting}, {why}: listening on {_with_port(url, port)} instead. "
            f"Set --{setting} to choose a fixed port"
        )
        return _renumber(config, setting, url, port)

    def release(self) -> None:
        """Tell the waiting nodes that the ports which were moved are free."""
        while self._requests:
            self._requests.pop().close()

    def close(self) -> None:
        self.release()
        while self._movable:
            self._movable.popitem()[1].close()
        self._held.close()

    def _choose(self, url: str) -> int:
        """Have the kernel choose a free port on the host of `url`, and return it.

        A socket stays bound to the port, so that the kernel does not choose it again. That socket does not prevent a
        listener from binding the port.
        """
        port: int = self._held.enter_context(listeners.bound(_with_port(url, 0))).getsockname()[1]
        return port

    def _claim_fixed(self, urls: Iterable[str]) -> None:
        """Claim the fixed ports, and ask the nodes that use one of them as a movable port to give it up. Returns when
        they have done so or refused, or after MOVE_SECONDS_MAX."""
        addresses = [listeners.host_and_port(url) for url in urls if not listeners.path(url)]
        ports = {port for host, port in addresses if port and host in ("127.0.0.1", listeners.WILDCARD)}
        with contextlib.ExitStack() as stack:
            requests = []
            for port in sorted(ports):
                with contextlib.suppress(OSError):  # another node has the claim: binding the port will show a conflict
                    self._held.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)).bind(
                        _name(port, "fixed")
                    )
                with contextlib.suppress(OSError):  # no node uses it as a movable port
                    request = stack.enter_context(socket.socket(socket.AF_UNIX))
                    request.setblocking(False)
                    request.connect(_name(port, "movable"))
                    requests.append(request)
                    log.info(
                        f"waiting for another node on this machine to give up port {port}, which it uses by default"
                    )
            deadline = time.monotonic() + MOVE_SECONDS_MAX
            for request in requests:
                request.settimeout(max(0.001, deadline - time.monotonic()))
                with contextlib.suppress(TimeoutError, ConnectionResetError):
                    request.recv(1)

    def _claim_movable(self, setting: str, url: str) -> bool:
        """Try to claim the default port of `setting`. Returns whether this node can use it."""
        claim = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            claim.bind(_name(_port(url), "movable"))
            claim.listen(_REQUESTS_MAX)
        except OSError as error:
            claim.close()
            # Either another node has the claim, or abstract sockets are forbidden, and only the port itself can tell.
            return error.errno != errno.EADDRINUSE and _is_free(url)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
            is_fixed = probe.connect_ex(_name(_port(url), "fixed")) == 0
        if is_fixed or not _is_free(url):
            claim.close()
            return False
        self._movable[setting] = claim
        return True


def _name(port: int, kind: str) -> str:
    return f"\0kvorum/port/{port}/{kind}"


def _is_free(url: str) -> bool:
    try:
        listeners.check_free(url)
    except OSError:
        return False
    return True


def _listeners(config: NodeConfig) -> Iterator[tuple[str, str]]:
    """Yield the setting's name and the URL of each listener of the node."""
    for setting, (field, _) in _FIELDS.items():
        for url in _urls(getattr(config, field)):
            yield setting, url


def _urls(value: str | tuple[str, ...]) -> tuple[str, ...]:
    """The URLs in a field of the configuration, which holds one or several."""
    return (value,) if isinstance(value, str) else value


def _port(url: str) -> int:
    return listeners.host_and_port(url)[1]


def _with_port(url: str, port: int) -> str:
    return f"{url.rpartition(':')[0]}:{port}"


def _renumber(config: NodeConfig, setting: str, url: str, port: int) -> NodeConfig:
    """`config` with another port for the listener `url`, and for the advertised URLs that had its number.

    If several listeners have port 0, an advertised URL gets the port of the listener with the same host. If none has
    that host, it gets the port of the first. Advertised peer URLs stay: the member's id depends on them.
    """
    listen, advertise = _FIELDS[setting]
    host, old = listeners.host_and_port(url)
    others = {each for name, each in _listeners(config) if name == setting and not listeners.path(each)}
    elsewhere = {listeners.host_and_port(each) for each in others} - {(host, old)}

    def follows(each: str) -> bool:
        return not listeners.path(each) and _port(each) == old and listeners.host_and_port(each) not in elsewhere

    for field, matches in ((listen, url.__eq__), (advertise, follows)):
        if field:
            given = getattr(config, field)
            urls = [_with_port(each, port) if matches(each) else each for each in _urls(given)]
            config = config._replace(**{field: urls[0] if isinstance(given, str) else tuple(urls)})  # type: ignore[arg-type]
    return config
