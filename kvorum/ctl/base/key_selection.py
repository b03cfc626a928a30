"""How history, diff and undo name their keys: `KEY`, `--prefix PREFIX`, or `PREFIX --prefix` as for get and del."""

from __future__ import annotations

import click

from kvorum.ctl.base.flag_syntax import option_names
from kvorum.ctl.base.options import Command
from kvorum.ctl.base.parameter_types import Bytes
from kvorum.undo.selection import Selection

_KEY_IS_PREFIX = "--prefix has no value"

key_argument = click.argument("one_key", type=Bytes(), required=False, metavar="[KEY]")  # "key" is the TLS flag
prefix_option = click.option(
    "--prefix",
    type=Bytes(),
    help="Instead of one KEY, the keys that start with this text, or with KEY if no text follows.",
)


class SelectingCommand(Command):
    """A command whose --prefix can stand without a value, and then makes KEY the prefix.

    --prefix has no value if it is the last word, or if another of the command's flags follows.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        flags = option_names(ctx)
        rest = list(args)
        for position, word in enumerate(args):
            if word == "--":
                break
            if word == "--prefix" and (position + 1 == len(args) or args[position + 1].partition("=")[0] in flags):
                ctx.meta[_KEY_IS_PREFIX] = True
                del rest[position]
                break
        return super().parse_args(ctx, rest)


def selection(key: bytes | None, prefix: bytes | None) -> Selection:
    """The keys that KEY and --prefix select. Omitting both selects all keys."""
    ctx = click.get_current_context()
    key_is_prefix = _KEY_IS_PREFIX in ctx.meta
    # A --prefix without any text, as an unset variable leaves it, must not select all keys.
    if (key is not None and prefix is not None) or (key is None and key_is_prefix):
        raise click.UsageError("give either a KEY or --prefix PREFIX", ctx)
    return Selection(key or prefix or b"", exact=bool(key) and not key_is_prefix)


def prefix_words(prefix: bytes) -> list[bytes]:
    """The words that give this --prefix in a command that is printed for the user. All keys need none."""
    if not prefix:
        return []
    return [b"--prefix=" + prefix] if prefix.startswith(b"-") else [b"--prefix", prefix]
