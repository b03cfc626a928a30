"""The command grep (docs/develop/search.md). main.py gives all its errors grep's exit code."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Generator
from contextlib import closing

import click

from kvorum import errors
from kvorum._shared.cli import progress, times
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.moments import Moment, RevisionOrTime, revision_of
from kvorum.ctl.base.options import Command, Settings, with_settings
from kvorum.ctl.base.paged_output import PagedOutput, to_base64
from kvorum.ctl.base.parameter_types import Bytes
from kvorum.ctl.kv.searching import Match, Search
from kvorum.ctl.values.pattern import Pattern

NO_MATCH = 1


@click.command("grep", cls=Command, short_help="Finds text in the names and values of keys")
@click.argument("text", type=Bytes())
@click.option("--prefix", default=b"", type=Bytes(), help="Search the keys that start with this.  [default: all keys]")
@click.option("--rev", "moment", type=RevisionOrTime(), help=f"Search this revision, or {times.HELP}.")
@click.option("--ignore-case", "-i", is_flag=True, help="Let upper and lower case match each other.")
@click.option("--keys-only", "-l", is_flag=True, help="Print only the names of the keys that match.")
@click.option("--extended-regexp", "-E", is_flag=True, help="TEXT is a regular expression.")
@with_settings
def grep(
    settings: Settings,
    text: bytes,
    prefix: bytes,
    moment: Moment | None,
    ignore_case: bool,
    keys_only: bool,
    extended_regexp: bool,
) -> None:
    """Finds TEXT in names and values, all at one revision. Prints KEY:LINE for each line of a value that matches, or
    KEY if only the name does. Long and binary lines are cut around the match.

    The exit code is 0 if something matches, 1 if nothing does, and 2 after any error."""
    out = PagedOutput(settings, "matches")
    try:
        pattern = Pattern(text, ignore_case=ignore_case, is_regex=extended_regexp)
    except ValueError as error:
        raise Failure(Exit.BAD_ARGS, str(error)) from None
    shown = out.text if settings.hex else pattern.shown
    has_match = False
    with settings.connected() as client:
        try:
            search = Search(client, pattern, prefix, revision_of(client, moment, "--rev"))
            with closing(_with_progress(search)) as pages:
                for matches in pages:
                    has_match = True
                    _print(out, [(key, []) for key, _ in matches] if keys_only else matches, shown)
            if out.json:
                out.end(revision=search.revision)
            sys.stdout.buffer.flush()
        except errors.PermissionDenied as error:
            raise Failure(Exit.ERROR, f"{error.text}: give a --prefix whose keys you may all read") from None
        except BrokenPipeError:
            raise
        except OSError as error:
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # or the flush at exit fails again
            raise Failure(Exit.IO, f"cannot write the matches: {error.strerror}") from None
    if not search.searched:
        out.note(f'no key starts with "{out.text(prefix)}" at revision {search.revision}')
    if not has_match:
        raise click.exceptions.Exit(NO_MATCH)


def _with_progress(search: Search) -> Generator[list[Match]]:
    """Yield the search's non-empty lists of matches. Meanwhile, report how many keys have been searched."""
    try:
        with progress.status("Searching") as status:
            for matches in search.pages():
                if matches:
                    status.erase()
                    yield matches
                # The reader of a pipe may still be printing the matches to the same terminal.
                is_free = not matches or sys.stdout.isatty() or sys.stdout.seekable()
                status.show(f"Searched {progress.counted(search.searched, 'keys')}", draws=is_free)
    except errors.Compacted as error:
        if not search.searched:
            raise
        text = f"revision {search.revision} was compacted during the search, so the result is incomplete"
        raise Failure(Exit.ERROR, f"{error.text}: {text}. Search again at a newer revision") from None


def _print(out: PagedOutput, matches: list[Match], shown: Callable[[bytes], str]) -> None:
    for key, lines in matches:
        name = out.text(key)
        if out.json:
            out.item({"name": to_base64(key), "text": name, "lines": list(map(to_base64, lines))})
        elif lines:
            for line in lines:
                out.line(f"{name}:{shown(line)}")
        else:
            out.line(name)
    sys.stdout.buffer.flush()
