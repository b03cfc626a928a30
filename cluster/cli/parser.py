"""The argument parser of every `kvorum` command. It exits with USAGE, and suggests what a mistyped word may mean.

An argument without a `type` must not be empty, as an unset variable leaves it. One that may be has the type `str`.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Any, NoReturn

from cluster.runtime.exits import Exit
from kvorum._shared.spelling import closest


class Version(argparse.Action):
    """Prints `lines` and exits. argparse's own action would join them, and wrap them to the terminal's width."""

    def __init__(self, option_strings: Sequence[str], dest: str, lines: Sequence[str]) -> None:
        super().__init__(option_strings, dest, nargs=0, default=argparse.SUPPRESS, help="print the version and exit")
        self._lines = lines

    def __call__(self, parser: argparse.ArgumentParser, *unused: object, **more_unused: object) -> NoReturn:
        print("\n".join(self._lines))
        parser.exit()


def _not_empty(text: str) -> str:
    if not text:
        raise argparse.ArgumentTypeError("must not be empty")
    return text


class Parser(argparse.ArgumentParser):
    _words: Sequence[str] = ()

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.register("type", None, _not_empty)

    def add_subparsers(self, **options: Any) -> Any:
        commands = super().add_subparsers(**options)
        commands.type = str  # it gets all words of the subcommand, whose own parser checks them
        return commands

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        """Parse the arguments, and exit with an error if any is unknown.

        argparse would leave unknown ones to the top parser, which lacks this command's flags to suggest.
        """
        self._words = sys.argv[1:] if args is None else list(args)
        parsed, unknown = super().parse_known_args(self._words, namespace)
        if unknown:
            flags = [word.partition("=")[0] for word in unknown if word.startswith("-")]  # a value could be a password
            self.error(f"unrecognized arguments: {' '.join(flags or unknown)}")
        return parsed, []

    def error(self, message: str) -> NoReturn:
        self.print_usage(sys.stderr)
        print(f"{self.prog}: {message}", file=sys.stderr)
        for word, meant in self._corrections():
            if meant:
                print(f"Did you mean {meant} instead of {word}?", file=sys.stderr)
        if self.epilog:
            print(self.epilog, file=sys.stderr)
        sys.exit(Exit.USAGE)

    def _corrections(self) -> Iterator[tuple[str, str]]:
        """Each unknown flag or subcommand, with the closest known one. argparse has no public API to list them."""
        flags = [flag for action in self._actions for flag in action.option_strings]
        groups = [action for action in self._actions if isinstance(action, argparse._SubParsersAction)]
        commands = [name for group in groups for name in group.choices]
        for word in takewhile("--".__ne__, self._words):
            flag = word.partition("=")[0]
            if flag.startswith("-"):
                if flag not in flags:
                    yield flag, closest(flag, flags)
            elif commands:
                if word not in commands:
                    yield word, closest(word, commands)
                return  # the rest belongs to the subcommand
