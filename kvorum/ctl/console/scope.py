"""Leads a user who may read only a part of a prefix to that part, for the pages that read a whole prefix."""

from __future__ import annotations

from typing import Any

from flask import redirect, render_template
from flask.typing import ResponseReturnValue

from kvorum._client.steps import run
from kvorum.ctl.console.context import console, link
from kvorum.undo import readable
from kvorum.undo.selection import Selection

PARTS_SHOWN = 100


def narrowed(page: str, prefix: bytes, **parameters: Any) -> ResponseReturnValue | None:
    """A redirect to `page` for the one part of `prefix` that the user may read, or a choice between several.

    None if the user may read all of it, and on etcd, which cannot list the parts. Raises PermissionDenied if there is
    no part.
    """
    shared = console()
    if shared.is_etcd:
        return None
    parts = run(shared.client, readable.parts_of(Selection(prefix)))
    if parts == [Selection(prefix)]:
        return None
    if len(parts) == 1 and not parts[0].exact:
        return redirect(link(page, prefix=parts[0].key, narrowed=1, **parameters))
    return render_template(
        "scope.html", page=page, prefix=prefix, parameters=parameters, parts=parts[:PARTS_SHOWN], total=len(parts)
    )
