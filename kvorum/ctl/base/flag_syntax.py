"""Makes click accept etcdctl's syntax for flags: --prefix=true, --prefix=0, and repeated flags.

The last occurrence of a boolean flag wins. It overrides the flag's default and its environment variable.

An option takes any word as its value, except in a command that has --yes, which none of etcdctl's has. There it takes
no other option: with an unset variable, `--prefix $UNSET --dry-run` would use --dry-run as the prefix, and write.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Any

import click
from click.core import ParameterSource

from kvorum._shared.go_syntax import BOOLEANS
from kvorum.ctl.base.empty_arguments import not_empty


class ListOption(click.Option):
    """An option whose value is a comma-separated list. If it is repeated, the lists are concatenated."""


class EndpointsOption(click.Option):
    """--endpoints, which may be repeated only with the same value.

    etcdctl joins the lists. But if an alias names one cluster and its caller another, a write could then reach either.
    """


class GoFlags(click.Command):
    """A command or group that accepts Go's flag syntax, and refuses empty arguments."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.params += self.shared_params()
        for param in self.params:
            param.type = not_empty(param.type)

    def shared_params(self) -> list[click.Parameter]:
        """The parameters that it accepts besides its own."""
        return []

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        plain, off = _plain(ctx, self.params, args, group=isinstance(self, click.Group))
        rest = super().parse_args(ctx, plain)
        # click has no syntax that turns a flag off, so set these to False after it has parsed the rest.
        for flag in off:
            if not flag.expose_value:
                ctx.set_parameter_source(flag.name, ParameterSource.COMMANDLINE)
            value = flag.callback(ctx, flag, False) if flag.callback else False
            if flag.expose_value:
                ctx.params[flag.name] = value
        return rest


def _plain(
    ctx: click.Context, params: list[click.Parameter], args: list[str], *, group: bool
) -> tuple[list[str], list[click.Option]]:
    """Rewrite arguments from Go's flag syntax to click's. Returns them, and the boolean flags that are set to false.

    `--flag=true` becomes `--flag`, and `--flag=false` is removed. The values of a repeated ListOption are joined. With
    `group`, the subcommand and all after it stay as they are.
    """
    options = {
        name: param
        for param in params
        if isinstance(param, click.Option)
        for name in (*param.opts, *param.secondary_opts)
    }
    groups: list[list[str]] = []  # an option and its value stay together
    off: list[click.Option] = []
    rest = iter(args)
    for arg in rest:
        name, equals, value = arg.partition("=")
        option = options.get(name)
        if arg == "--" or (group and not arg.startswith("-")):
            groups.append([arg, *rest])
        elif isinstance(option, ListOption) and (given := [value] if equals else _next_value(ctx, name, rest)):
            # click keeps only an option's last value, so each occurrence gets the earlier values too.
            earlier = [one[1] for one in groups if one[0] == name]
            groups.append([name, ",".join([*earlier[-1:], *given])])
        elif isinstance(option, EndpointsOption) and (given := [value] if equals else _next_value(ctx, name, rest)):
            groups.append([name, *given])
        elif option is not None and not option.is_flag:
            groups.append([arg] if equals else [arg, *_next_value(ctx, name, rest)])
        elif option is None or (equals and (value not in BOOLEANS or name not in option.opts)):
            groups.append([arg])  # an argument, an unknown option or a malformed flag: click handles it
        else:  # a boolean flag, which replaces its earlier occurrences
            groups = [one for one in groups if options.get(one[0]) is not option]
            off = [flag for flag in off if flag is not option]
            if BOOLEANS.get(value, True):
                groups.append([name])
            else:
                off.append(option)
    _refuse_repeated_endpoints(ctx, options, groups)
    return [arg for one in groups for arg in one], off


def _refuse_repeated_endpoints(ctx: click.Context, options: dict[str, click.Option], groups: list[list[str]]) -> None:
    values = [value for name, *rest in groups if isinstance(options.get(name), EndpointsOption) for value in rest]
    different = list(dict.fromkeys(values))
    if len(different) > 1 and not ctx.resilient_parsing:
        joined = shlex.quote(",".join(different))
        raise click.UsageError(
            "--endpoints is repeated, and its values may name different clusters. Give it once. If they are members of "
            f"one cluster, write --endpoints={joined}",
            ctx,
        )


def option_names(ctx: click.Context) -> set[str]:
    options = [param for param in ctx.command.get_params(ctx) if isinstance(param, click.Option)]
    return {name for option in options for name in (*option.opts, *option.secondary_opts)}


def _next_value(ctx: click.Context, name: str, rest: Iterator[str]) -> list[str]:
    """Take the value of the option `name` from `rest`, as a list of one word, or of none if no word is left.

    In a command that has --yes, raises UsageError if the word is another option, also in the form `--option=x`. A
    password is refused only if it is exactly an option's name.
    """
    value = next(rest, None)
    if value is None:
        return []
    following = value if name.endswith("password") else value.partition("=")[0]
    names = option_names(ctx)
    if "--yes" in names and following in names and not ctx.resilient_parsing:
        joined = f"{name}=VALUE" if name.startswith("--") else f"{name}VALUE"
        raise click.UsageError(
            f"{name} needs a value, but the option {following} follows. If that is the value, write {joined}", ctx
        )
    return [value]
