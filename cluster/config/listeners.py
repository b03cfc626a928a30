"""Listening sockets: TCP addresses and Unix sockets.

    tcp://HOST:PORT    tls://HOST:PORT       several gateway processes may share one
    unix:///PATH       unixs:///PATH         bound by the first gateway process alone

The host 0.0.0.0 serves IPv4 and IPv6, or IPv4 alone on a machine without IPv6. A port for etcd's clients that is given
with and without TLS serves both.

The file of a Unix socket outlives its process. The next process that binds the path removes the file first, but only if
it is a socket that accepts no connections. A socket of another node, or any other file, stays, and the node reports
that the address is in use. As with etcd, the directory's permissions and the umask control access to the socket.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import stat
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from kvorum._shared import host_port

if TYPE_CHECKING:
    from native.edge import Edge

PATH_BYTES_MAX = 107
"""Linux's limit on the path of a Unix socket."""
WILDCARD = "0.0.0.0"
"""The host that stands for every address of this machine, IPv4 and IPv6."""
_BACKLOG = 4096


def encrypted(url: str) -> bool:
    return url.startswith(("tls:", "unixs:"))


def path(url: str) -> str:
    """The path of a Unix socket; "" for a TCP address."""
    scheme, _, rest = url.partition("://")
    return rest if scheme in ("unix", "unixs") else ""


def host_and_port(url: str) -> tuple[str, int]:
    """The host and port of a TCP URL. An IPv6 host has no brackets, and its zone follows a plain %."""
    host, port = host_port.split(url)
    return host.replace("%25", "%", 1), int(port)


def address(url: str) -> tuple[int, str | tuple[Any, ...]]:
    """The family and address for Python's sockets. Raises OSError if a zone names no interface."""
    if path(url):
        return socket.AF_UNIX, path(url)
    host, port = host_and_port(url)
    if "%" in host:
        return socket.AF_INET6, socket.getaddrinfo(host, port, socket.AF_INET6, flags=socket.AI_NUMERICHOST)[0][4]
    return (socket.AF_INET6 if ":" in host else socket.AF_INET), (host, port)


def bound(url: str, *, reuse_port: bool = False) -> socket.socket:
    """A socket that is bound to `url`, and does not listen yet. Raises OSError.

    With `reuse_port`, other processes can bind the same TCP port (SO_REUSEPORT).
    """
    family, where = address(url)
    everywhere = not isinstance(where, str) and where[0] in (WILDCARD, "::", "*")
    if everywhere:
        family = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET
    new_socket = socket.socket(family, socket.SOCK_STREAM)
    try:
        if isinstance(where, str):
            _remove_stale(where)
            new_socket.bind(where)
            return new_socket
        new_socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if reuse_port:
            new_socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if family == socket.AF_INET6:
            new_socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        new_socket.bind(("", where[1]) if everywhere else where)
    except OSError:
        new_socket.close()
        raise
    return new_socket


def listening(url: str, backlog: int, *, reuse_port: bool = False) -> socket.socket:
    """A socket that listens on `url`. With `reuse_port`, other processes can share its TCP port. Raises OSError."""
    listener = bound(url, reuse_port=reuse_port)
    try:
        listener.listen(backlog)
    except OSError:
        listener.close()
        raise
    return listener


def check_free(url: str, *, reuse_port: bool = False) -> None:
    """Check that a socket can be bound to `url` now. Raises OSError if not.

    With `reuse_port`, a port counts as free if its other users have set SO_REUSEPORT too.
    """
    bound(url, reuse_port=reuse_port).close()
    close_all([url])


def open_all(front: Edge, urls: Iterable[str], *, first: bool, several: bool, http_only: bool = False) -> None:
    """Bind `urls`, and pass the listening sockets to the gateway's server `front`.

    Raises OSError with the URL as its filename.

    Args:
      first: this is the first gateway process. The others skip Unix sockets.
      several: other processes may listen on the same ports.
      http_only: refuse gRPC.
    """
    by_address: dict[str, list[str]] = {}
    for url in urls:
        if first or not path(url):
            by_address.setdefault(url.partition("://")[2], []).append(url)
    for same in by_address.values():
        tls = any(map(encrypted, same))
        try:
            listener = listening(same[0], _BACKLOG, reuse_port=several)
            listener.setblocking(False)
            also_plain = tls and not all(map(encrypted, same))
            front.listen_on(listener.detach(), tls=tls, also_plain=also_plain, http_only=http_only)
        except OSError as error:
            raise OSError(error.errno, error.strerror, same[0]) from error


def close_all(urls: Iterable[str]) -> None:
    """Remove the files of the Unix sockets among `urls`. Call this after the sockets are closed."""
    for where in filter(None, map(path, urls)):
        with contextlib.suppress(FileNotFoundError):
            os.unlink(where)


def _remove_stale(where: str) -> None:
    """Remove the file of a dead socket. Raises OSError if the path is in use."""
    try:
        mode = os.lstat(where).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise FileExistsError(errno.EEXIST, "a file with this name exists, and is not a socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1.0)
        with contextlib.suppress(ConnectionRefusedError):
            probe.connect(where)
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
    os.unlink(where)
