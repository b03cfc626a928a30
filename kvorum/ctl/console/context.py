"""What all pages share: the connection, and the parameters of the request. Keys in URLs are percent-encoded bytes."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, quote, urlencode

from flask import abort, current_app, g, request, url_for

from kvorum import errors
from kvorum._client.base import connection_of
from kvorum.ctl.console.sampler import Sampler
from kvorum.ctl.console.throttle import Throttle
from kvorum.sync.client import Client
from kvorum.undo.selection import Selection


@dataclass
class Console:
    """The state that all requests share. `sampler` is None if the cluster is an etcd."""

    client: Client
    sampler: Sampler | None
    endpoints: str
    user: str
    read_only: bool
    command: str = "kvorumctl"
    """The command line that reaches this cluster, without a subcommand."""
    identity: str = ""
    """Tells this cluster from others, and stays the same when the console is restarted."""
    throttle: Throttle = field(default_factory=Throttle)
    seen_instances: set[str] = field(default_factory=set)

    @property
    def is_etcd(self) -> bool:
        return self.sampler is None


class NeedsKvorum(Exception):
    """The page needs a feature that etcd lacks. The argument names that feature."""


def console() -> Console:
    shared: Console = current_app.extensions["console"]
    return shared


def with_failover[T](read: Callable[[], T]) -> T:
    """Call `read`, and once more if it has timed out and the client has turned to another member.

    A frozen member keeps its connection open, so the client may leave it only when a request times out.
    """
    client = console().client
    via = client.via
    try:
        return read()
    except errors.DeadlineExceeded:
        if client.via == via:
            raise
    return read()


class Epoch(NamedTuple):
    connection: Hashable
    instance_count: int
    term: int


def epoch() -> Epoch:
    """A value that changes whenever the cluster may have been restored. It is part of the key of every cache, because a
    restored cluster uses the same revisions for other values.

    No response identifies a restore, but each restore restarts the members, and a restarted member has a new instance
    ID. The epoch counts the IDs seen so far, so that it stays the same while a load balancer alternates between known
    members. etcd has no such ID, so there the connection stands in for it: a restart ends it.
    """
    if "epoch" not in g:
        shared = console()
        hello = shared.client.hello()
        shared.seen_instances.add(hello.instance_id)
        connection = None if hello.instance_id else connection_of(shared.client)
        g.epoch = Epoch(connection, len(shared.seen_instances), hello.header.raft_term)
    found: Epoch = g.epoch
    return found


def throttled[T](name: Hashable, read: Callable[[Callable[[], None]], T], seconds: float) -> T | None:
    """Run an expensive `read` in the background if it is due, wait up to `seconds`, and return the latest result under
    `name`, or None until there is one (Throttle.get). The result's age goes into `g.age`, for the page's template.

    Results are kept for each epoch(), but regardless of its connection: a proxy can replace that during every long
    read, and no result would ever be shown. The next read corrects a stale one.
    """
    throttle = console().throttle
    name = (epoch()._replace(connection=None), name)
    result = throttle.get(name, read, seconds)
    g.age = throttle.age(name)
    return result


def require_kvorum(feature: str) -> None:
    if console().is_etcd:
        raise NeedsKvorum(feature)


def raw(name: str) -> bytes:
    """A parameter of the URL, or b"" if it is missing."""
    parameters = dict(parse_qsl(request.query_string.decode("latin-1"), encoding="latin-1"))
    return parameters.get(name, "").encode("latin-1")


def number(name: str) -> int:
    """A numeric parameter of the URL, or 0 if it is missing."""
    digits = raw(name) or b"0"
    if not digits.isdigit() or len(digits) > 18:
        abort(400, f"The parameter {name} must be a number.")
    return int(digits)


def required_key() -> bytes:
    return raw("key") or abort(400, "The address names no key.")


def selection() -> Selection:
    """The keys that the URL selects: exactly its parameter `key`, or else all with its `prefix`."""
    return Selection(raw("key"), exact=True) if raw("key") else Selection(raw("prefix"))


def parameters_of(keys: Selection) -> dict[str, bytes]:
    return {"key" if keys.exact else "prefix": keys.key}


def link(page: str, **parameters: Any) -> str:
    """The URL of a page with these parameters. Empty ones are left out."""
    query = urlencode({name: value for name, value in parameters.items() if value}, safe="/", quote_via=quote)
    return f"{url_for(page)}?{query}" if query else url_for(page)


def folder_of(key: bytes) -> bytes:
    return key[: key.rfind(b"/") + 1]


def levels(name: bytes) -> list[tuple[bytes, bytes]]:
    """Split a key or a prefix after its slashes, for breadcrumb links. Each pair has one part, and the whole name up to
    that part's end: b"a/b" gives (b"a/", b"a/") and (b"b", b"a/b"). Beyond eight parts, the leading ones are merged."""
    ends = [at + 1 for at, byte in enumerate(name) if byte == ord("/") and at + 1 < len(name)][-7:]
    ends = [*ends, len(name)] if name else []
    return [(name[start:end], name[:end]) for start, end in zip([0, *ends], ends, strict=False)]
