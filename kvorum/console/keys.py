"""The pages that show keys: a level, one key, and the downloads."""

from __future__ import annotations

import re
from functools import lru_cache, partial

from flask import Blueprint, Response, abort, redirect, render_template
from flask.typing import ResponseReturnValue

from kvorum import etcd_pb2 as pb
from kvorum._shared.values import view
from kvorum.console import listing
from kvorum.console.context import console, folder_of, link, number, raw, required_key, throttled
from kvorum.console.listing import Lister
from kvorum.keyfiles.exporting import Export
from kvorum.keyfiles.writing import FORMATS
from kvorum.sync.client import Client

pages = Blueprint("keys", __name__)

USAGE_SECONDS = 0.15
"""How long the page waits for the sizes of folders. Otherwise a refresh adds them."""

_lister = lru_cache(maxsize=1)(Lister)


@pages.get("/")
def home() -> ResponseReturnValue:
    return redirect(link("keys.level"))


@pages.get("/keys")
def level() -> str:
    shared, prefix, revision = console(), raw("prefix"), number("rev")
    page = _lister(shared.client, shared.is_etcd).page(prefix, raw("from"), revision)
    usage = None
    if page.rows and not (shared.is_etcd or revision):
        folder = folder_of(prefix)
        usage = throttled(("usage", folder), partial(listing.usage, shared.client, folder), USAGE_SECONDS)
    return render_template("level.html", prefix=prefix, revision=revision, page=page, usage=usage or {})


@lru_cache(maxsize=4)
def _with_value(client: Client, key: bytes, mod_revision: int, revision: int) -> pb.KeyValue | None:
    """Cached, so that an open page does not fetch a large value every second."""
    return next(iter(client.get_response(key, revision=revision).kvs), None)


@pages.get("/key")
def one() -> str:
    client, key, revision = console().client, required_key(), number("rev")
    kv = next(iter(client.get_response(key, revision=revision, keys_only=True).kvs), None)
    if kv is not None:
        kv = _with_value(client, key, kv.mod_revision, revision)
    lease = client.get_lease_info(kv.lease, keys=False) if kv is not None and kv.lease else None
    value = None if kv is None else view.shown(kv.value)
    return render_template("key.html", key=key, revision=revision, kv=kv, lease=lease, value=value)


@pages.get("/value")
def download() -> Response:
    key = required_key()
    value, _ = console().client.get(key, revision=number("rev"))
    if value is None:
        abort(404, "The key does not exist.")
    return _attachment(Response(value), key, "")


@pages.get("/export")
def export() -> Response:
    prefix, format = raw("prefix"), raw("format").decode("latin-1")
    if format not in FORMATS:
        abort(400, "The format must be json or yaml.")
    keys = Export(console().client, prefix, number("rev"), with_leases=False)
    return _attachment(Response(keys.parts(format)), prefix, f".{format}")


def _attachment(response: Response, key: bytes, suffix: str) -> Response:
    name = re.sub(rb"[^\w.-]+", b"-", key[-80:]).strip(b"-.").decode() or "keys"
    response.content_type = "application/octet-stream"
    response.headers.set("Content-Disposition", "attachment", filename=name + suffix)
    return response
