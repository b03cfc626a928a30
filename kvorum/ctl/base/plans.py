"""What undo, import, copy and move share at the terminal: they show a plan, ask, apply it, and report.

Values may be secret, and the output of a job goes to its log. So they are shown only to a person, with --diff, or with
-w json on the command line.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple, TextIO

import click

from kvorum import errors
from kvorum._client.steps import Deadline, Steps, run
from kvorum._shared.cli import progress
from kvorum._shared.printable import printable
from kvorum.ctl.base import advice, go_format
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.base.key_selection import prefix_words
from kvorum.ctl.base.options import Settings, given_flags
from kvorum.ctl.values.difference import ROWS, difference
from kvorum.undo import Change, Conflict, Plan
from kvorum.undo.plan_file import WRITES
from kvorum.undo.revisions import Revisions
from kvorum.undo.selection import Selection

SHOWN_KEYS = 20
"""How many keys a printed plan lists for each action (create, update, ...). --dry-run lists all."""
SHOWN_VALUE_BYTES = 60
SHOWN_ROWS = 20
"""How many lines of the diff between a key's old and new value a printed plan shows. --dry-run shows more."""
REVISIONS_CHARACTERS_MAX = 2000
"""The longest list of revisions in a printed command.

A longer list goes into a file, because a terminal's line holds 4,096 bytes.
"""
_PUTS = ("create", "update")
SETTLE_SECONDS = 3.0
"""How long a command that has failed or been interrupted tries to find out whether its last transaction took effect."""

yes_option = click.option("--yes", "-y", is_flag=True, help="Apply the plan without asking for confirmation.")
dry_run_option = click.option("--dry-run", is_flag=True, help="Show the whole plan, and change nothing.")
diff_option = click.option(
    "--diff",
    "with_diff",
    is_flag=True,
    help="Show the values, which may be secret.  [default: only on a terminal, and without --yes]",
)
skip_conflicts_option = click.option(
    "--skip-conflicts", is_flag=True, help="Continue after keys that others change, and leave those alone."
)
state_file_option = click.option(
    "--state-file",
    metavar="FILE",
    help="Keep the plan and the progress here.  [default: a file in ~/.local/state/kvorum/]",
)
conflict_file_option = click.option(
    "--state-file",
    metavar="FILE",
    help="Record a conflict in FILE.conflict.  [default: a file in ~/.local/state/kvorum/]",
)
restart_conflict_option = click.option(
    "--restart", is_flag=True, help="With --skip-conflicts: overwrite the changes that stopped the last run."
)


class Wording(NamedTuple):
    """The words in which the messages of the commands differ.

    `command` is the command's name, and `activity` the label of its progress bar. `reasons` maps each action that skips
    a key, such as "conflict", to the explanation that is printed.
    """

    command: str
    activity: str
    reasons: Mapping[str, str]


class Output:
    """Writes lines of text, or one JSON object per line with keys and values in base64."""

    def __init__(self, settings: Settings) -> None:
        settings.printer().refuse("fields", "protobuf", "table")
        self.json = settings.write_out == "json"
        self._hex = settings.hex

    def line(self, text: str) -> None:
        sys.stdout.buffer.write(text.encode(errors="backslashreplace") + b"\n")

    def record(self, **fields: Any) -> None:
        self.line(json.dumps(fields, separators=(",", ":"), default=lambda raw: base64.b64encode(raw).decode()))

    def change(self, type: str, change: Change, *, with_value: bool) -> None:
        """Write one key of a plan as JSON.

        The flag -w json asks for the value. A variable such as ETCDCTL_WRITE_OUT, which is set for all commands, does
        not.
        """
        fields = change._asdict()
        if not with_value and "write_out" not in given_flags(click.get_current_context()):
            del fields["value"]
        self.record(type=type, **fields)

    def text(self, raw: bytes, limit: int | None = None) -> str:
        if self._hex:
            return go_format.hexed(raw[:limit]) + ("\\..." if raw[:limit] != raw else "")
        return printable(raw, limit)

    def difference(self, old: bytes, new: bytes, limit: int = ROWS) -> list[str]:
        return [str(row) for row in difference(old, new, limit=limit, hex=self._hex)]


def may_show_values(stream: TextIO, *, yes: bool, with_diff: bool) -> bool:
    """Whether values may go to the stream: the user has asked for them, or a person reads it to decide."""
    return with_diff or (stream.isatty() and not yes)


def lease_name(id: int) -> str:
    return f"lease {id % 2**64:016x}" if id else "no lease"


def key_count(count: int) -> str:
    return "1 key" if count == 1 else f"{count} keys"


def state_directory() -> Path:
    return Path(os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state"), "kvorum")


def state_file(command: str, cluster_id: int, keys: Selection, reverted: Revisions | None = None) -> Path:
    """The default path of the state file for this command, cluster and keys.

    The target revision or time is not in the name, so that a repeated `--to-time 10m` finds the unfinished undo.
    """
    digest = hashlib.sha256(keys.key).hexdigest()[:16]
    if reverted:
        digest += "-" + hashlib.sha256(str(reverted).encode()).hexdigest()[:16]
    kind = "key-" if keys.exact else ""
    return state_directory() / f"{command}-{cluster_id:x}-{kind}{digest}.db"


def make_directory(path: Path) -> None:
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise Failure(Exit.IO, f"cannot create {path}: {error.strerror}. Choose a file with --state-file") from None


def print_plan(out: Output, plan: Plan, wording: Wording, title: str, *, whole: bool, with_values: bool) -> None:
    """Print the plan's keys and totals, as JSON or as text below `title`.

    The text lists SHOWN_KEYS keys of each action, or all with `whole`, and shows values only with `with_values`. JSON
    always has all keys.
    """
    counts = plan.counts
    if out.json:
        for change in plan.changes():
            out.change("change", change, with_value=with_values)
        _record_summary(out, plan, "plan", transactions=plan.transactions)
    else:
        out.line(title)
        listed = plan.changes() if whole else plan._first_changes(SHOWN_KEYS)
        rows_max = ROWS if whole else SHOWN_ROWS
        for change, present in plan._with_present(listed):
            out.line(_describe(out, change, with_values, present))
            if with_values and present is not None and present != change.value:
                for row in out.difference(present, change.value, rows_max):
                    out.line(f"    {row}")
        if not whole and (hidden := sum(max(count - SHOWN_KEYS, 0) for count in counts.values())):
            out.line(f"  ... and {hidden} more, which --dry-run lists")
        if not with_values and counts.keys() & _PUTS:
            out.line("Values are hidden. --diff shows them.")
        _print_totals(out, plan, wording)
    sys.stdout.flush()


def _describe(out: Output, change: Change, with_value: bool, present: bytes | None = None) -> str:
    """The line that shows one key of a plan. `present` is the value that an update replaces, if that is known."""
    text = f"  {change.action if change.action in WRITES else 'skip':6} {out.text(change.key)}"
    if change.action in _PUTS and with_value:
        text += f" = {out.text(change.value, SHOWN_VALUE_BYTES)}"
    elif change.action in _PUTS:
        size = len(change.value)
        old_size = "" if present is None else f"{len(present)} -> "
        text += f" ({old_size}{size} {'byte' if size == 1 else 'bytes'})"
    if change.action in ("too-large", "conflict"):
        text += f" ({change.action.replace('-', ' ')})"
    elif change.action == "lease-live":
        text += f" ({lease_name(change.lease)} is live)"
    elif change.lease_ended:
        text += f" ({lease_name(change.lease)} has ended{'' if change.action == 'lease-ended' else ': never expires'})"
    elif change.lease:
        text += f" ({lease_name(change.lease)})"
    return f"{text} (done)" if change.done and change.action in WRITES else text


def _print_totals(out: Output, plan: Plan, wording: Wording) -> None:
    counts = plan.counts
    if plan.remaining:
        writes = ", ".join(f"{counts.get(action, 0)} to {action}" for action in WRITES)
        transactions = "one transaction" if plan.transactions == 1 else f"{plan.transactions} transactions"
        remaining = f"{plan.remaining} remaining, " if plan.resumed else ""
        out.line(f"{writes}; {remaining}in {transactions}.")
    else:
        out.line("Nothing to write.")
    for action, reason in wording.reasons.items():
        if action in counts:
            out.line(f"Skipping {key_count(counts[action])}: {reason}.")


def _record_summary(out: Output, plan: Plan, type: str, **more: object) -> None:
    names = ("revision", "base_revision", "last_revision", "source", "verified", "resumed", "counts", "remaining")
    out.record(type=type, **{name: getattr(plan, name) for name in names}, **more)


def confirm(*, has_read_stdin: bool = False) -> None:
    """Ask whether to apply the plan, and raise Failure unless the user agrees.

    If standard input has supplied the data, the answer comes from the terminal that shows the question.
    """
    if has_read_stdin and sys.stderr.isatty():
        terminal = os.ttyname(sys.stderr.fileno())
        print("Apply this plan? [y/N] ", end="", file=sys.stderr, flush=True)
        try:
            with open(terminal, "rb") as keyboard:
                answer = keyboard.readline()
        except OSError as error:
            raise Failure(Exit.ERROR, f"nothing was changed: {terminal}: {error.strerror}. Give --yes") from None
    elif sys.stdin is not None and sys.stdin.isatty():
        print("Apply this plan? [y/N] ", end="", file=sys.stderr, flush=True)
        answer = sys.stdin.buffer.readline()
    else:
        raise Failure(Exit.ERROR, "nothing was changed: there is no terminal to ask at. Give --yes to apply the plan")
    if answer.strip().lower() not in (b"y", b"yes"):
        raise Failure(Exit.ERROR, "nothing was changed: the plan was not confirmed")


def _writes(plan: Plan) -> int:
    counts = plan.counts
    return sum(counts.get(action, 0) for action in WRITES)


def revert_command(revisions: Revisions, keys: Selection, *, has_leases: bool = False, force: bool = False) -> str:
    """The command that takes back these revisions. `keys` include all that they have written.

    With `has_leases`, the command also writes keys of live leases, which an undo skips by default. With `force`, it
    also writes the neighbours of the prefix.
    """
    words: list[str | bytes] = ["undo", "--revision", _revisions_argument(revisions)]
    if has_leases:
        words += ["--live-leases", "overwrite"]
    if force:
        words.append("--force")
    if keys.exact:
        words += ["--", keys.key] if keys.key.startswith(b"-") else [keys.key]
    else:
        words += prefix_words(keys.key)
    return advice.command(*words)


def _revisions_argument(revisions: Revisions) -> str:
    """The value for --revision: the list itself or, if it is too long, @FILE of a new file that has it."""
    text = str(revisions)
    if len(text) <= REVISIONS_CHARACTERS_MAX:
        return text
    try:
        state_directory().mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor, path = tempfile.mkstemp(".txt", f"revisions-{revisions.first}-", state_directory())
        with open(descriptor, "w") as file:
            print(text, file=file, flush=True)
            os.fsync(descriptor)  # before the path is printed: a truncated list would mean other revisions
    except OSError as error:
        warn(f"cannot keep the list of revisions in {state_directory()}: {error.strerror}")
        return text
    return f"@{path}"


class Revert(NamedTuple):
    """How to take back what a plan has written so far.

    `command` is the `undo` command line, and `text` the advice to print, which includes it. Either can be empty.
    """

    command: str
    text: str


def revert_of(plan: Plan) -> Revert:
    command = ""
    lines = []
    if (key := plan._unaccounted_key()) is not None:
        watch = advice.command("watch", "--rev", str(plan.base_revision + 1), "-w", "json", key)
        lines.append(
            f"The revision of some writes is unknown. If `{advice.command('history', '--', key)}` shows this "
            f"command's change after revision {plan.base_revision}, `undo --revision` takes that back. "
            f"On etcd, look with `{watch}`."
        )
    if written := plan.written_revisions:
        commands = []
        for keys in plan._reverted_parts:
            force = any(keys.neighbours(key for key in plan._written_keys() if key.startswith(keys.key)))
            has_leases = plan._has_written_leased_keys
            commands.append(revert_command(Revisions.of(written), keys, has_leases=has_leases, force=force))
        command = " && ".join(commands)
        lines.append(f"To revert {'the other writes' if lines else 'this'}, run:\n  {command}")
    return Revert(command, "\n".join(lines))


def _settle(plan: Plan) -> None:
    """If the outcome of the plan's last transaction is unknown, try for SETTLE_SECONDS to find it out and record it.

    If this fails, `plan.in_doubt` stays set, which the caller reports.
    """

    def steps() -> Steps[None]:
        yield Deadline.of(SETTLE_SECONDS)
        yield from plan._settle()

    if plan.in_doubt is True:
        with suppress(errors.KvorumError, KeyboardInterrupt):
            run(plan._client, steps())


def apply(
    plan: Plan,
    wording: Wording,
    skip_conflicts: bool,
    *,
    resume: str,
    after_conflict: Callable[[Conflict], str],
    has_undo: bool = True,
) -> None:
    """Apply the plan with a progress bar. If it stops, report how far it has come and how to go on.

    `resume` is the advice after an error or an interruption, and `after_conflict` returns the advice after a conflict.
    With `has_undo`, the report also says how to revert the writes.
    """

    def way_back() -> str:
        text = revert_of(plan).text if has_undo else ""
        return f"\n{text}" if text else ""

    def status() -> str:
        total = _writes(plan)
        doubt = ", and perhaps one more transaction" if plan.in_doubt is True else ""
        return f"The {wording.command} has stopped after {total - plan.remaining} of {key_count(total)}{doubt}"

    def changed_since() -> str:
        """A sentence that counts the written keys that have changed since, or "" if none has.

        Also "" if the count fails or is interrupted: the error to report is the conflict.
        """
        with suppress(errors.KvorumError, KeyboardInterrupt):
            if count := run(plan._client, plan._count_changed_writes()):
                return f" Of the written keys, {count} changed since."
        return ""

    try:
        with progress.bar(wording.activity) as update:
            plan.apply(skip_conflicts=skip_conflicts, progress=lambda done, total: update(done, total, key_count(done)))
    except errors.KvorumError as error:
        _settle(plan)
        way_on = f"{changed_since()} {after_conflict(error)}" if isinstance(error, Conflict) else f" {resume}."
        raise Failure(Exit.ERROR, f"{error.text}\n{status()}.{way_on}{way_back()}") from None
    except KeyboardInterrupt:
        _settle(plan)
        print(f"\nInterrupted. {resume}.{way_back()}", file=sys.stderr, flush=True)
        raise


def _exceptions(plan: Plan) -> Iterator[Change]:
    """The changes whose key has a conflict, or whose lease has ended."""
    return plan._changes("action = 'conflict' OR lease_ended")


def print_result(out: Output, plan: Plan, revert: str, *, with_values: bool, **more: object) -> None:
    """Print how many keys the plan has written, and `revert`, the text that says how to take that back.

    Also lists the keys that have a conflict or whose lease has ended, which may be new since the plan was shown. `more`
    are further fields for JSON.
    """
    if out.json:
        for change in _exceptions(plan):
            out.change("exception", change, with_value=with_values)
        _record_summary(out, plan, "result", **more)
    # A plan with nothing to write and no conflict gets no result: print_plan() has already said so.
    elif plan.last_revision or "conflict" in plan.counts or plan.transactions:
        written = _writes(plan)
        skipped = sum(plan.counts.values()) - written
        text = f"Wrote {key_count(written)} and skipped {skipped}." if skipped else f"Wrote {key_count(written)}."
        exceptions = _exceptions(plan)
        listed = islice(exceptions, SHOWN_KEYS)
        lines = [text, *(_describe(out, change._replace(done=False), with_values) for change in listed)]
        if hidden := sum(1 for _ in exceptions):
            lines.append(f"  ... and {hidden} more")
        separator = "\n" if len(lines) > 1 else " "
        out.line("\n".join(lines) + (separator + revert if written else ""))
