"""The `top` command: a live view of the members, their load and their problems.

No terminal library is needed: each refresh moves the cursor to the top left and overwrites the lines.
"""

from __future__ import annotations

import json
import shutil
import sys
import textwrap
import time
from collections.abc import Iterator
from contextlib import ExitStack

import click

from kvorum import errors
from kvorum._shared.overview.survey import CHANGES, Survey, Surveyor
from kvorum._shared.overview.tables import Table, View, view
from kvorum.ctl.base.connections import Connections
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Settings, is_given, with_settings
from kvorum.ctl.base.parameter_types import Duration
from kvorum.ctl.cluster import keyboard
from kvorum.ctl.cluster.report import report

HOME = "\x1b[H"
REST_OF_LINE = "\x1b[K"
REST_OF_SCREEN = "\x1b[J"
ONCE_SECONDS = 1.0
"""The time between the two readings from which --once computes its rates, unless --interval is given."""
NAME_COLUMNS_MIN = 8
ANSWER_SECONDS_MAX = 1.0
"""How long to wait for a member's response before the member is shown as unreachable."""


@click.command("top", cls=Command, short_help="Shows the members and their load, refreshed in place")
@click.option(
    "--once", is_flag=True, help="Print the screen once and exit. This is the default if the output is not a terminal."
)
@click.option("--interval", default="2s", type=Duration(), help="Time between two refreshes.  [default: 2s]")
@with_settings
def top(settings: Settings, once: bool, interval: float) -> None:
    """Shows the members, their load, and the busiest users, addresses and key prefixes. Press q to quit. With
    authentication, only root sees the users, addresses and prefixes. Problems are listed first; `check health` prints
    their remedies. With `-w json` it prints once. When it prints only once, it exits with 1 if a member is unreachable
    or belongs to another cluster.

    \b
    LAG       log entries that the member has not applied yet
    READ      latency of the latest linearizable read
    FSYNC     mean duration of an fsync of the WAL
    APPLY     mean duration of a write to the store
    QUOTA     the share of --quota-backend-bytes that is in use
    GETS/s    range reads per second, including those in transactions
    CALLS/s   requests per second from etcd clients
    EVENTS/s  events per second that are sent to watchers
    STREAMS   open watch streams; each can carry many WATCHERS
    NATIVE    requests per second from kvorum's own clients
    FAILED/s  native requests per second that end in a server-side error
    MEAN      mean latency of native requests, without streams and connection checks
    SHARE     a user's or address's part of all calls in the last 5 to 10 s
    TIME      time that the members spent on its reads and writes; the sort order
    """
    settings.printer().refuse("fields", "protobuf", "table")
    as_json = settings.write_out == "json"
    refresh = sys.stdout.isatty() and not once and not as_json
    with ExitStack() as stack:
        connections = stack.enter_context(Connections(settings, min(ANSWER_SECONDS_MAX, settings.command_timeout)))
        surveyor = Surveyor(connections.ask, settings.endpoints, changes=CHANGES, callers=True)
        before = _survey(surveyor)
        pause = interval if is_given("interval") else ONCE_SECONDS
        if as_json:
            time.sleep(pause)
            after = _survey(surveyor)
            print(json.dumps(report(before, after), separators=(",", ":")), flush=True)
            raise click.exceptions.Exit(Exit.OK if after.complete else Exit.ERROR)
        if refresh:
            pause = min(ONCE_SECONDS, interval)
            _draw(["asking the members ..."])
        typed = stack.enter_context(keyboard.keys(refresh))  # after any prompt for a password
        # typed() is also the pause between two surveys. Without `refresh`, the loop prints once and exits.
        while b"q" not in typed(pause).lower():
            now, shown = _next(surveyor, before, settings.hex)
            if not refresh:
                print("\n".join(shown), flush=True)
                if now is None:
                    raise click.exceptions.Exit(Exit.BAD_CONNECTION)
                raise click.exceptions.Exit(Exit.OK if now.complete else Exit.ERROR)
            _draw(shown)
            before = now or before
            pause = interval


def _survey(surveyor: Surveyor) -> Survey:
    try:
        return surveyor.survey()
    except errors.KvorumError as error:
        is_mistake = error.code is errors.Code.FAILED_PRECONDITION  # such as an etcd, or a wrong CA
        raise Failure(Exit.ERROR if is_mistake else Exit.BAD_CONNECTION, error.text) from None


def _next(surveyor: Surveyor, before: Survey, hex: bool) -> tuple[Survey | None, list[str]]:
    """Query the members again. Returns their state (None if none responds) and the lines to display.

    The rates in those lines are computed since the state `before`.
    """
    columns = shutil.get_terminal_size((80, 24)).columns if sys.stdout.isatty() else 80
    try:
        now = surveyor.survey()
    except errors.KvorumError as error:
        return None, textwrap.wrap(f"No member answers: {error.text}", columns)
    return now, list(lines(view(before, now, hex=hex), columns, time.strftime("%H:%M:%S")))


def _draw(shown: list[str]) -> None:
    """Overwrite the screen with these lines.

    After a full line, the cursor stays on its last character, so the rest of such a line must not be erased.
    """
    columns, rows = shutil.get_terminal_size((80, 24))
    text = "".join(f"{line}{REST_OF_LINE}\n" if len(line) < columns else f"{line}\n" for line in shown[: rows - 1])
    print(f"{HOME}{text}{REST_OF_SCREEN}", end="", flush=True)


def lines(view: View, width: int, time: str) -> Iterator[str]:
    """The view as text of at most `width` columns."""
    yield from (line[:width] for line in (view.title, "   ".join([*view.facts, time])))
    yield ""
    for member, what, _ in view.problems:
        yield from textwrap.wrap(f"! {member}: {what}" if member else f"! {what}", width, subsequent_indent="  ")
    if not view.problems:
        yield "All is well."
    for table in (view.members, view.load, view.native, view.users, view.addresses, view.prefixes):
        if table.rows:
            yield ""
            yield from layout(table, width)
    for note in view.notes:
        yield ""
        yield from textwrap.wrap(note, width)


def layout(table: Table, width: int) -> Iterator[str]:
    """Yield a table's lines, at most `width` columns wide.

    If it is too wide, the gaps and the first column shrink. If that is not enough, the last columns are dropped.
    """
    rows = [table.header, *table.rows]
    widths = [max(len(row[at]) for row in rows) for at in range(len(table.header))]
    # Drop columns until the table fits with gaps of one space and the narrowest first column.
    while len(widths) > 1 and min(widths[0], NAME_COLUMNS_MIN) + sum(widths[1:]) + len(widths) - 1 > width:
        widths.pop()
    rows = [row[: len(widths)] for row in rows]
    gap = "  " if sum(widths) + 2 * (len(widths) - 1) <= width else " "
    first = max(min(widths[0], width - sum(widths[1:]) - len(gap) * (len(widths) - 1)), 1)
    for row in rows:
        name = row[0] if len(row[0]) <= first else f"{row[0][: first - 1]}…"
        cells = [name.ljust(first), *(cell.rjust(wide) for cell, wide in zip(row[1:], widths[1:], strict=True))]
        yield gap.join(cells).rstrip()
