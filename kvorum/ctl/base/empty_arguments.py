"""An empty argument is a mistake, not a default: `--prefix "$UNSET"` must not select all keys.

Every parameter of every command that would accept an empty word has the type NotEmpty
(kvorum.ctl.base.flag_syntax.GoFlags). MAY_BE_EMPTY lists the exceptions. Omitting a parameter keeps its meaning.
"""

from __future__ import annotations

from typing import Any

import click
from click.core import ParameterSource
from click.types import StringParamType, UnprocessedParamType

from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.parameter_types import Bytes, Endpoints

MAY_BE_EMPTY = {
    # Values, and the arguments of another program. The server refuses an empty key.
    "put": ("words",),
    "elect": ("proposal",),
    "lock": ("command",),
    # etcdctl defines these. With --prefix or --from-key, the empty key selects all keys.
    "get": ("words", "order", "sort_by"),
    "del": ("words",),
    "watch": ("words",),
    "role grant-permission": ("words",),
    "role revoke-permission": ("words",),
}
"""The names of each command's parameters that accept an empty word."""

_TLS_FLAGS = ("--cacert", "--cert", "--key")
"""etcdctl refuses these too if they are empty, with its own text and exit code."""

_TEXTS = (StringParamType, UnprocessedParamType, click.Path, Bytes, Endpoints)
"""The types that would accept an empty word. Numbers, times and choices refuse it by themselves."""


class NotEmpty(click.ParamType[Any]):
    """Another type, without the empty word on the command line."""

    def __init__(self, inner: click.ParamType[Any]) -> None:
        self.name = inner.name
        self._inner = inner

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "" and param and ctx and _is_mistake(param, ctx):
            if param.opts[0] in _TLS_FLAGS:
                raise Failure(Exit.BAD_ARGS, f"empty string is passed to {param.opts[0]} option")
            self.fail(f"it is empty, as an unset variable leaves it. {_remedy(param)}.", param, ctx)
        return self._inner(value, param, ctx)

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[Any]:
        return self._inner.shell_complete(ctx, param, incomplete)


def not_empty(kind: click.ParamType[Any]) -> click.ParamType[Any]:
    """The type that is like `kind`, and refuses an empty word."""
    return NotEmpty(kind) if isinstance(kind, _TEXTS) else kind


def _remedy(param: click.Parameter) -> str:
    """What to do about an empty parameter. Only its metavar shows whether an argument may be omitted."""
    if isinstance(param, click.Option):
        return "Give a value, or omit the option"
    return "Give a value, or omit the argument" if (param.metavar or "").startswith("[") else "Give a value"


def _is_mistake(param: click.Parameter, ctx: click.Context) -> bool:
    command = ctx.command_path.removeprefix("kvorumctl ")  # a line of `txn` or `watch -i` lacks the program's name
    is_typed = ctx.get_parameter_source(param.name) is ParameterSource.COMMANDLINE
    return is_typed and param.name not in MAY_BE_EMPTY.get(command, ())
