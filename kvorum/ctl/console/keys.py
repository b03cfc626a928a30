"""The pages that show keys: a level, one key, and the downloads.

Slashes divide keys into folders. A *level* is the listing of the keys and folders directly below a prefix.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Hashable
from functools import lru_cache, partial

from flask import Blueprint, Response, abort, redirect, render_template, request
from flask.typing import ResponseReturnValue

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import run
from kvorum.ctl.console import fields, files, listing, scope
from kvorum.ctl.console.context import console, epoch, folder_of, link, number, raw, required_key, throttled
from kvorum.ctl.console.listing import Lister
from kvorum.ctl.files.exporting import Export
from kvorum.ctl.files.writing import FORMATS
from kvorum.ctl.values import view
from kvorum.sync.client import Client
from kvorum.undo.reading import Stream, newest
from kvorum.undo.revisions import Revisions

pages = Blueprint("keys", __name__)

OMITTED_KEYS_SHOWN = 1000
OMITTED_SECONDS = 0.8
USAGE_SECONDS = 0.15
"""How long the page waits for the sizes of folders. If they take longer, a refresh adds them."""


@lru_cache(maxsize=1)
def _lister(client: Client, is_etcd: bool, epoch: Hashable) -> Lister:
    return Lister(client, is_etcd)


@pages.before_app_request
def _read_again() -> None:
    """Get fresh data when the user navigates to a page. Caching is meant for an open page's automatic refreshes.

    For this module's pages, it clears the cached previews and values. For other pages, it makes the throttled
    background reads due at once. The sizes of folders stay throttled, because browsing would otherwise keep the cluster
    busy.
    """
    if request.headers.get("Sec-Fetch-Mode") != "navigate":
        return
    if request.blueprint == pages.name:
        _lister.cache_clear()
        _with_value.cache_clear()
    else:
        console().throttle.hurry()


@pages.get("/")
def home() -> ResponseReturnValue:
    return redirect(link("keys.level"))


@pages.get("/jump")
def jump() -> ResponseReturnValue:
    """Redirect to the page that the form of parts.tools() asks for."""
    prefix = fields.prefix()
    text = b"" if raw("browse") else raw("text")
    if raw("at"):
        return redirect(link("history.moment", encoded=prefix.hex(), at=raw("at"), text=text))
    if text:
        return redirect(link("search.results", prefix=prefix, text=text))
    return redirect(link("history.timeline" if raw("page") == b"history.timeline" else "keys.level", prefix=prefix))


@pages.get("/keys")
def level() -> str:
    shared = console()
    prefix = raw("prefix")
    revision = number("rev")
    page = _lister(shared.client, shared.is_etcd, epoch()).page(prefix, raw("from"), revision)
    usage = None
    # The sizes of folders are available only from kvorum, and only for the present.
    if page.rows and not (shared.is_etcd or revision):
        folder = folder_of(prefix)
        usage = throttled(("usage", folder), partial(listing.usage, shared.client, folder), USAGE_SECONDS)
    return render_template("level.html", prefix=prefix, revision=revision, page=page, usage=usage or {})


@lru_cache(maxsize=4)
def _with_value(client: Client, key: bytes, mod_revision: int, revision: int, epoch: Hashable) -> pb.KeyValue | None:
    """Fetch a key with its value. The result is cached, so that an open page does not fetch a large value every second;
    `mod_revision` and `epoch` only identify the cache entry. `epoch` changes whenever the cluster may have been
    restored, after which the same revision can have another value."""
    return next(iter(client.get_response(key, revision=revision).kvs), None)


@pages.get("/key")
def one() -> str:
    client = console().client
    key = required_key()
    revision = number("rev")
    # Read only the key's revision first, so that an unchanged value comes from the cache.
    kv = next(iter(client.get_response(key, revision=revision, keys_only=True).kvs), None)
    if kv is not None:
        kv = _with_value(client, key, kv.mod_revision, revision, epoch())
    lease = client.get_lease_info(kv.lease, keys=False) if kv is not None and kv.lease else None
    value = None if kv is None else view.shown(kv.value)
    is_stale = _has_changed(client, key, kv, _own_revision())
    return render_template("key.html", key=key, revision=revision, kv=kv, lease=lease, value=value, is_stale=is_stale)


def _own_revision() -> int:
    """The revision of the user's write that the URL reports (parts.outcome), or 0."""
    try:
        return Revisions.of(raw("written").decode()).last if raw("written") else number("saved")
    except ValueError as error:
        abort(400, f"{error}.")


def _has_changed(client: Client, key: bytes, present: pb.KeyValue | None, revision: int) -> bool:
    """Whether the key may differ from what it was at `revision`. False for revision 0."""
    if not revision:
        return False
    if present is not None:
        return present.mod_revision > revision
    try:
        return bool(client.get_response(key, revision=revision, count_only=True).count)
    except errors.Compacted, errors.FutureRevision:
        return True


@pages.get("/value")
def download() -> Response:
    key = required_key()
    value, _ = console().client.get(key, revision=number("rev"))
    if value is None:
        abort(404, "The key does not exist.")
    return _attachment(Response(value), files.file_name(key))


def _format() -> str:
    format = raw("format").decode("latin-1")
    return format if format in FORMATS else abort(400, "The format must be json or yaml.")


def _leased(client: Client, prefix: bytes, revision: int, check: Callable[[], None]) -> tuple[list[bytes], int]:
    """The first keys below `prefix` that have a lease, and the number of all such keys. It reads the values too,
    because a keys-only read need not report leases."""
    stream = Stream(*txn.prefix_range(prefix), revision)
    first: list[bytes] = []
    count = 0
    while (kvs := run(client, stream.page())) is not None:
        check()
        keys = [kv.key for kv in kvs if kv.lease]
        first += keys[: OMITTED_KEYS_SHOWN - len(first)]
        count += len(keys)
    return first, count


@pages.get("/exporting")
def exporting() -> ResponseReturnValue:
    """Show the page that starts an export's download, and lists the keys with leases, which the export omits. The
    export and that list are read at the same revision."""
    client = console().client
    prefix = raw("prefix")
    revision = number("rev")
    format = _format()
    if other := scope.narrowed("keys.exporting", prefix, rev=revision, format=format):
        return other
    # Put the current revision into the URL, so that the download and each refresh of this page use the same one.
    if not revision:
        revision = run(client, newest(txn.prefix_range(prefix)[0])).revision
        return redirect(link("keys.exporting", prefix=prefix, rev=revision, format=format, narrowed=raw("narrowed")))
    file = link("keys.export", prefix=prefix, rev=revision, format=format)
    found = throttled(("leased", prefix, revision), partial(_leased, client, prefix, revision), OMITTED_SECONDS)
    page = render_template(
        "export.html",
        prefix=prefix,
        revision=revision,
        file=file,
        found=found,
        removed=files.removed_prefix(prefix),
        command=files.import_command(prefix, files.export_name(prefix, revision, format)),
        host=socket.gethostname(),
    )
    return page, {"Refresh": f"0; url={file}"}


@pages.get("/export")
def export() -> Response:
    prefix = raw("prefix")
    format = _format()
    keys = Export(console().client, prefix, number("rev"), with_leases=False, removed=files.removed_prefix(prefix))
    return _attachment(Response(keys.parts(format)), files.export_name(prefix, keys.revision, format))


def _attachment(response: Response, name: str) -> Response:
    response.content_type = "application/octet-stream"
    response.headers.set("Content-Disposition", "attachment", filename=name)
    return response
