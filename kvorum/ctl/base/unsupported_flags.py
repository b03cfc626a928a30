"""The etcdctl flags that kvorumctl does not support. Each is rejected with the reason and an alternative.

Their environment variables only cause a warning, because they are set in any shell that is configured for etcdctl.
"""

from __future__ import annotations

import click

from kvorum.ctl.base.errors import Exit, Failure

_SRV = "kvorumctl does not look up SRV records: name the endpoints with --endpoints"

FLAGS = dict.fromkeys(("--discovery-srv", "--discovery-srv-name", "--insecure-discovery"), _SRV)
BOOLEANS = {"--insecure-discovery": True}
"""The unsupported flags that are boolean, with their defaults in etcdctl.

Setting a flag to its default is accepted, because that is how kvorumctl behaves.
"""
_SHORT = {"--discovery-srv": ["-d"]}


def options() -> list[click.Parameter]:
    """The unsupported global flags, as hidden click options."""
    return [_option(name, reason) for name, reason in FLAGS.items()]


def _option(name: str, reason: str) -> click.Option:
    def refuse(ctx: click.Context, param: click.Parameter, value: str | bool | None) -> None:
        if value not in (None, BOOLEANS.get(name)):
            raise Failure(Exit.BAD_FEATURE, f"{name}{'=false' if value is False else ''}: {reason}")

    names = [name, *_SHORT.get(name, ())]
    return click.Option(names, is_flag=name in BOOLEANS, default=None, hidden=True, expose_value=False, callback=refuse)
