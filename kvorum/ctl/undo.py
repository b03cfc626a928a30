"""The commands diff and undo (docs/history.md). Their logic is in kvorum/undo/."""

from __future__ import annotations

import base64
import functools
import hashlib
import json
import os
import re
import sys
import time
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple, cast

import click

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._cli import progress, times
from kvorum._printable import printable
from kvorum.core.interfaces import SyncClient
from kvorum.ctl import archives
from kvorum.ctl.errors import Exit, Failure, warn
from kvorum.ctl.key_selection import SelectingCommand, key_argument, prefix_option, selection
from kvorum.ctl.options import Revision, Settings, with_settings
from kvorum.recipes.steps import run
from kvorum.undo import Change, Conflict, Difference, Plan
from kvorum.undo.comparing import Side
from kvorum.undo.reading import Merge, check_revision
from kvorum.undo.selection import Selection

SHOWN_KEYS = 20
"""How many keys of each action a plan lists, except with --dry-run."""
SHOWN_VALUE_BYTES = 60

_LEFT_ALONE = {
    "lease-live": "they belong to a live lease, as a lock or a registration does. --live-leases overwrite writes them "
    "too, which can give a lock two holders",
    "lease-ended": "their lease has ended. --ended-leases detach restores them without a lease",
    "too-large": "a transaction with their value exceeds the cluster's --max-request-bytes",
    "conflict": "somebody else has changed them",
}


class _Output:
    """Lines of text, or one JSON object a line with keys and values in base64."""

    def __init__(self, settings: Settings) -> None:
        settings.printer().refuse("fields", "protobuf", "table")
        self.json, self._hex = settings.write_out == "json", settings.hex

    def line(self, text: str) -> None:
        sys.stdout.buffer.write(text.encode(errors="backslashreplace") + b"\n")

    def record(self, **fields: Any) -> None:
        self.line(json.dumps(fields, separators=(",", ":"), default=lambda raw: base64.b64encode(raw).decode()))

    def text(self, raw: bytes, limit: int | None = None) -> str:
        if self._hex:
            return "".join(f"\\x{byte:02x}" for byte in raw[:limit]) + ("\\..." if raw[:limit] != raw else "")
        return printable(raw, limit)


def _lease(id: int) -> str:
    return f"lease {id % 2**64:016x}" if id else "no lease"


def _keys(count: int) -> str:
    return f"{count} key{'s' * (count != 1)}"


# ---- diff


class _Moment(NamedTuple):
    """By default, the newest state."""

    revision: int | None = None
    time: float | None = None


class _RevisionOrTime(click.ParamType[_Moment]):
    name = "rev|time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> _Moment:
        if isinstance(value, _Moment):
            return value
        if re.fullmatch(r"[+-]?(0[xob][0-9a-f_]+|[0-9_]+)", text := str(value).strip(), re.IGNORECASE):
            return _Moment(revision=Revision().convert(text, param, ctx))
        return _Moment(time=times.Time().convert(value, param, ctx))


@click.command("diff", cls=SelectingCommand, short_help="Shows what has changed between two revisions or times")
@key_argument
@prefix_option
@click.option("--from", "first", type=_RevisionOrTime(), required=True, help=f"The older revision, or {times.HELP}.")
@click.option("--to", "last", type=_RevisionOrTime(), help="The newer revision or time.  [default: the newest]")
@archives.options
@with_settings
def diff(
    settings: Settings,
    one_key: bytes | None,
    prefix: bytes | None,
    first: _Moment,
    last: _Moment | None,
    **archive: Any,
) -> None:
    """Lists the keys that were added, changed or deleted between two revisions or times, with their old (-) and new (+)
    values: one KEY, or those under --prefix. A key has changed if its value or its lease differs.
    A time before the cluster's first write stands for the empty cluster. Compacted revisions need --archive, with which
    the command also works without the cluster."""
    keys, out = selection(one_key, prefix), _Output(settings)
    ends = {"--from": first, "--to": last or _Moment()}
    for flag, moment in ends.items():
        _check_revisions(moment.revision)
        if moment.time is not None:
            times.announce(flag, moment.time)
            if moment.time > time.time():
                raise Failure(Exit.BAD_ARGS, f"the time of {flag} is in the future")
    with archives.sources(settings, keys.start, **archive) as found, ExitStack() as stack:
        client = cast(SyncClient, found.client)  # the steps that read a backup do not use it
        old, new = sides = [Side(keys, found.backup, stack) for _ in ends]
        warn_once = functools.cache(warn)
        for side, (flag, moment) in zip(sides, ends.items(), strict=True):
            run(client, side.open_cluster(*moment, flag, warn_once) if found.client else side.open_backup(*moment))
        if found.backup or any(moment.time for moment in ends.values()):
            newest = "" if found.client or last else ", the newest in the archive"
            print(f"Comparing revision {old.revision} with {new.revision}{newest}", file=sys.stderr, flush=True)
        merge, is_unchanged = Merge(old.page, new.page), True
        while page := run(client, merge.differences()):
            is_unchanged = False
            for difference in page:
                _print_difference(out, difference)
    if is_unchanged:
        _mention_prefix(out, keys)


def _mention_prefix(out: _Output, keys: Selection) -> None:
    """If --prefix was forgotten, an empty result must not read as "nothing has changed under this prefix"."""
    if keys.exact:
        note = f'The key "{out.text(keys.key)}" is unchanged. For all keys that start with this text, add --prefix.'
        print(note, file=sys.stderr)


def _check_revisions(*revisions: int | None) -> None:
    try:
        for revision in revisions:
            if revision is not None:
                check_revision(revision)
    except ValueError as error:
        raise Failure(Exit.BAD_ARGS, str(error)) from None


def _print_difference(out: _Output, difference: Difference) -> None:
    key, old, new = difference
    if out.json:
        out.record(kind=difference.kind, key=key, old=_fields(old), new=_fields(new))
        return
    if old and new:
        lease = f" ({_lease(old.lease)} -> {_lease(new.lease)})" if old.lease != new.lease else ""
    else:
        lease = "".join(f" ({_lease(kv.lease)})" for kv in (old, new) if kv and kv.lease)
    lines = [f"{difference.kind} {out.text(key)}{lease}"]
    if not (old and new and old.value == new.value):
        lines += [f"  {sign} {out.text(kv.value)}" for sign, kv in (("-", old), ("+", new)) if kv]
    out.line("\n".join(lines))


def _fields(kv: pb.KeyValue | None) -> dict[str, Any] | None:
    if kv is None:
        return None
    return {name: getattr(kv, name) for name in ("create_revision", "mod_revision", "version", "value", "lease")}


# ---- undo


@click.command("undo", cls=SelectingCommand, short_help="Puts a key or a range of keys back as it was")
@key_argument
@prefix_option
@click.option("--to-revision", type=Revision(), metavar="REV", help="Put the keys back as they were at this revision.")
@click.option("--to-time", type=times.Time(), help=f"Put the keys back as they were at {times.HELP}.")
@click.option("--yes", "-y", is_flag=True, help="Apply the plan without asking for confirmation.")
@click.option("--dry-run", is_flag=True, help="Show the whole plan, and change nothing.")
@click.option(
    "--ended-leases",
    type=click.Choice(["skip", "detach"]),
    default="skip",
    help="Leave a key whose lease has ended as it is now (skip), or restore it without a lease, so that it never "
    "expires (detach).  [default: skip]",
)
@click.option(
    "--live-leases",
    type=click.Choice(["skip", "overwrite"]),
    default="skip",
    help="Leave a key of a live lease, such as a held lock, as it is now (skip), or delete, overwrite and put it back "
    "like any other (overwrite).  [default: skip]",
)
@click.option("--skip-conflicts", is_flag=True, help="Continue after keys that others change, and leave those alone.")
@archives.options
@click.option("--snapshot", metavar="FILE", help="Read a compacted revision from this snapshot file.")
@click.option(
    "--state-file",
    metavar="FILE",
    help="Keep the plan and the progress here.  [default: a file in ~/.local/state/kvorum/]",
)
@click.option("--restart", is_flag=True, help="Discard an unfinished undo, and make a new plan.")
@with_settings
def undo(
    settings: Settings,
    one_key: bytes | None,
    prefix: bytes | None,
    yes: bool,
    dry_run: bool,
    skip_conflicts: bool,
    **options: Any,
) -> None:
    """Puts one KEY, or the keys under --prefix, back as they were, with new writes that watchers see. Shows the plan
    and asks first.

    It stops if somebody else changes a key of the range meanwhile. An undo that needs several transactions can be
    interrupted, and the same command resumes it.
    """
    keys, out = selection(one_key, prefix), _Output(settings)
    if (options["to_revision"] is None) == (options["to_time"] is None):
        raise Failure(Exit.BAD_ARGS, "undo needs either --to-revision or --to-time")
    _check_revisions(options["to_revision"])
    archives.check(options["archive"], options["age_identities"], options["history"])
    if options["to_time"] is not None:
        times.announce("--to-time", options["to_time"])
    with settings.connected() as client:
        path = options["state_file"] or _state_file(client.hello().header.cluster_id, keys)
        if dry_run and (options["restart"] or not os.path.exists(path)):
            path = None
        elif not options["state_file"]:
            _make_directory(path.parent)
        options["state_file"] = path
        try:
            with progress.clock("Planning"):
                plan = client.plan_undo(keys.key, exact=keys.exact, **options)
        except ValueError as error:
            raise Failure(Exit.BAD_ARGS, str(error)) from None
        with plan:
            _print_plan(out, plan, keys, whole=dry_run)
            if not any(plan.counts.values()):
                _mention_prefix(out, keys)
            if dry_run:
                return
            if plan.remaining and not yes:
                _confirm()
            _apply(plan, skip_conflicts, by_time=options["to_time"] is not None)
            _print_result(out, plan)


def _state_file(cluster_id: int, keys: Selection) -> Path:
    """The target is not part of the name, so that a repeated `--to-time 10m` finds the unfinished undo."""
    home = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    digest = hashlib.sha256(keys.key).hexdigest()[:16]
    return Path(home, "kvorum", f"undo-{cluster_id:x}-{'key-' * keys.exact}{digest}.db")


def _make_directory(path: Path) -> None:
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise Failure(Exit.IO, f"cannot create {path}: {error.strerror}. Choose a file with --state-file") from None


def _print_plan(out: _Output, plan: Plan, keys: Selection, *, whole: bool) -> None:
    counts = plan.counts
    if not plan.verified:
        warn(f"nothing shows whether {plan.source} is a backup of this cluster: check the plan")
    if out.json:
        for change in plan.changes():
            out.record(type="change", **change._asdict())
        _record_summary(out, plan, "plan")
    else:
        source = f", read from {plan.source}" if plan.source else ""
        title = "Resuming the undo" if plan.resumed else "Undo"
        subject = "the key " * keys.exact + f'"{out.text(keys.key)}"'
        out.line(f"{title} of {subject} from revision {plan.base_revision} to {plan.revision}{source}:")
        listed = dict.fromkeys(counts, 0)
        for change in plan.changes():
            listed[change.action] += 1
            if whole or listed[change.action] <= SHOWN_KEYS:
                out.line(_describe(out, change))
        if not whole and (hidden := sum(max(count - SHOWN_KEYS, 0) for count in counts.values())):
            out.line(f"  ... and {hidden} more, which --dry-run lists")
        _print_totals(out, plan)
    sys.stdout.flush()


def _describe(out: _Output, change: Change) -> str:
    text = f"  {'skip' if change.action in _LEFT_ALONE else change.action:6} {out.text(change.key)}"
    if change.action in ("create", "update"):
        text += f" = {out.text(change.value, SHOWN_VALUE_BYTES)}"
    if change.action in ("too-large", "conflict"):
        text += f" ({change.action.replace('-', ' ')})"
    elif change.action == "lease-live":
        text += f" ({_lease(change.lease)} is live)"
    elif change.lease_ended:
        text += f" ({_lease(change.lease)} has ended{'' if change.action == 'lease-ended' else ': never expires'})"
    elif change.lease:
        text += f" ({_lease(change.lease)})"
    return text + " (done)" * change.done


def _print_totals(out: _Output, plan: Plan) -> None:
    counts = plan.counts
    if plan.remaining:
        writes = ", ".join(f"{counts.get(action, 0)} to {action}" for action in ("create", "update", "delete"))
        transactions = "one transaction" if plan.transactions == 1 else f"{plan.transactions} transactions"
        out.line(f"{writes}; {f'{plan.remaining} remaining, ' * plan.resumed}in {transactions}.")
    else:
        out.line("Nothing to write.")
    for action, reason in _LEFT_ALONE.items():
        if action in counts:
            out.line(f"Skipping {_keys(counts[action])}: {reason}.")


def _record_summary(out: _Output, plan: Plan, type: str) -> None:
    names = ("revision", "base_revision", "last_revision", "source", "verified", "resumed", "counts", "remaining")
    more = {"transactions": plan.transactions} if type == "plan" else {}
    out.record(type=type, **{name: getattr(plan, name) for name in names}, **more)


def _confirm() -> None:
    if sys.stdin is None or not sys.stdin.isatty():
        raise Failure(Exit.ERROR, "nothing was changed: there is no terminal to ask at. Give --yes to apply the plan")
    print("Apply this plan? [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.buffer.readline().strip().lower() not in (b"y", b"yes"):
        raise Failure(Exit.ERROR, "nothing was changed: the plan was not confirmed")


def _apply(plan: Plan, skip_conflicts: bool, *, by_time: bool) -> None:
    def status() -> str:
        total = sum(count for action, count in plan.counts.items() if action not in _LEFT_ALONE)
        doubt = ", and perhaps one more transaction" if plan.in_doubt is True else ""
        return f"The undo has stopped after {total - plan.remaining} of {_keys(total)}{doubt}"

    resume = f"To resume it, repeat the command with --to-revision {plan.revision}{' instead of --to-time' * by_time}"
    try:
        with progress.bar("Undoing") as update:
            plan.apply(skip_conflicts=skip_conflicts, progress=lambda done, total: update(done, total, f"{done} keys"))
    except Conflict as conflict:
        raise Failure(
            Exit.ERROR,
            f"{conflict.text}\n{status()}. {resume} and --skip-conflicts, which leaves such keys alone. "
            "--restart makes a new plan that includes them.",
        ) from None
    except errors.KvorumError as error:
        raise Failure(Exit.ERROR, f"{error.text}\n{status()}. {resume}.") from None
    except KeyboardInterrupt:
        print(f"\nInterrupted. {resume}.", file=sys.stderr)
        raise


def _print_result(out: _Output, plan: Plan) -> None:
    """Also names the keys whose action has changed since the plan was shown."""
    counts = plan.counts
    if out.json:
        for change in plan.changes():
            if change.action == "conflict" or change.lease_ended:
                out.record(type="exception", **change._asdict())
        _record_summary(out, plan, "result")
    elif plan.last_revision or "conflict" in counts or plan.transactions:
        exceptions = (change for change in plan.changes() if change.action == "conflict" or change.lease_ended)
        written = sum(count for action, count in counts.items() if action not in _LEFT_ALONE)
        skipped = sum(counts.values()) - written
        revert = f" To revert this, undo to revision {plan.base_revision}." if written else ""
        out.line(f"Wrote {_keys(written)}{f' and skipped {skipped}' * bool(skipped)}.{revert}")
        for change in islice(exceptions, SHOWN_KEYS):
            out.line(_describe(out, change._replace(done=False)))
        if hidden := sum(1 for _ in exceptions):
            out.line(f"  ... and {hidden} more")
    if "too-large" in counts:
        raise Failure(Exit.ERROR, f"{_keys(counts['too-large'])} not restored: {_LEFT_ALONE['too-large']}")
