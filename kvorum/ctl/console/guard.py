"""Admits only the user's own browser, and tells it to run nothing but the console's own files.

The secret is the first part of every path. A cookie would not do, because a browser sends it to all ports of the host,
and so to the servers of other users. The check of Host defeats DNS rebinding, and that of Origin other pages' forms.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Iterable
from typing import Any
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

_LOOPBACK = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:[0-9]+)?")
"""The accepted values of the Host header. Any port is accepted, because an SSH tunnel can have another one."""

HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}


class Guard:
    def __init__(self, application: WSGIApplication, secret: str, *, read_only: bool) -> None:
        self._application = application
        self._secret = secret
        self._read_only = read_only

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        def start(status: str, headers: list[tuple[str, str]], *rest: Any) -> Any:
            own = [header for header in headers if header[0] not in HEADERS]
            return start_response(status, [*own, *HEADERS.items()], *rest)

        secret, _, path = environ.get("PATH_INFO", "").removeprefix("/").partition("/")
        if refusal := self._refusal(environ, secret):
            start("403 Forbidden", [("Content-Type", "text/plain; charset=utf-8")])
            return [f"{refusal}\n".encode()]
        return self._application({**environ, "SCRIPT_NAME": f"/{self._secret}", "PATH_INFO": f"/{path}"}, start)

    def _refusal(self, environ: WSGIEnvironment, secret: str) -> str:
        """Why the request is refused, or "" if it is admitted. `secret` is the first part of its path. Only a GET or
        HEAD may lack the Origin header."""
        host = environ.get("HTTP_HOST", "")
        if not _LOOPBACK.fullmatch(host):
            return "The console responds only as 127.0.0.1 or localhost."
        if not hmac.compare_digest(secret.encode(), self._secret.encode()):
            return "Open the whole URL that `kvorumctl ui` has printed. Each start of the console has a new one."
        is_read = environ["REQUEST_METHOD"] in ("GET", "HEAD")
        origin = environ.get("HTTP_ORIGIN")
        if origin != f"http://{host}" and not (is_read and origin is None):
            return "The request does not come from a page of the console."
        if self._read_only and not is_read:
            return "The console was started with --read-only."
        return ""
