"""The etcdctl flags that kvorumctl does not support. Each is rejected with the reason and an alternative.

Their environment variables only cause a warning, because they are set in any shell that is configured for etcdctl.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import click

from kvorum.ctl.errors import Exit, Failure

F = TypeVar("F", bound=Callable[..., Any])

TLS = "kvorum's own protocol has CURVE instead of TLS: use --curve-server-key, or etcdctl at the members' client URLs"
_SRV = "kvorumctl does not look up SRV records: name the endpoints with --endpoints"
_FIXED = "kvorumctl has no such setting: leave it out"

FLAGS = {
    "--auth-jwt-token": "kvorumctl logs in with --user and --password",
    **dict.fromkeys(("--cacert", "--cert", "--key", "--insecure-transport", "--insecure-skip-tls-verify"), TLS),
    **dict.fromkeys(("--discovery-srv", "--discovery-srv-name", "--insecure-discovery"), _SRV),
    **dict.fromkeys(("--keepalive-time", "--keepalive-timeout", "--max-request-bytes", "--max-recv-bytes"), _FIXED),
}
BOOLEANS = {
    "--insecure-transport": True,
    "--dest-insecure-transport": True,
    "--insecure-skip-tls-verify": False,
    "--insecure-discovery": True,
}
"""The boolean flags and their defaults in etcdctl. The default value matches kvorumctl's behaviour and is accepted."""
_SHORT = {"--discovery-srv": ["-d"]}


def options() -> list[click.Parameter]:
    """The unsupported global flags, as hidden click options."""
    return [_option(name, reason) for name, reason in FLAGS.items()]


def flags(*names: str, reason: str) -> Callable[[F], F]:
    """A decorator that adds hidden flags to a command, which fail with `reason` when they are used."""

    def decorate(function: F) -> F:
        found = function.__dict__.setdefault("__click_params__", [])
        found += [_option(name, reason) for name in names]
        return function

    return decorate


def _option(name: str, reason: str) -> click.Option:
    def refuse(ctx: click.Context, param: click.Parameter, value: str | bool | None) -> None:
        if value not in (None, BOOLEANS.get(name)):
            raise Failure(Exit.BAD_FEATURE, f"{name}{'=false' if value is False else ''}: {reason}")

    names = [name, *_SHORT.get(name, ())]
    return click.Option(names, is_flag=name in BOOLEANS, default=None, hidden=True, expose_value=False, callback=refuse)
