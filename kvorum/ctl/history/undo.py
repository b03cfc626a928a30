"""The commands diff and undo (docs/develop/history.md). Their logic is in kvorum/undo/."""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, cast

import click

from kvorum import etcd_pb2 as pb
from kvorum._client.interfaces import SyncClient
from kvorum._client.steps import run
from kvorum._shared.cli import progress, times
from kvorum._shared.cli.interruption import begin_clean_up
from kvorum.ctl.base import advice, plans
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.base.key_selection import SelectingCommand, key_argument, prefix_option, prefix_words, selection
from kvorum.ctl.base.mistaken_prefix import refuse_neighbours
from kvorum.ctl.base.moments import Moment, RevisionOrTime, announce
from kvorum.ctl.base.options import Settings, with_settings
from kvorum.ctl.base.parameter_types import Revision
from kvorum.ctl.base.plans import Output, key_count, lease_name
from kvorum.ctl.history import archives, saved_plans
from kvorum.ctl.history.comparing import Side
from kvorum.ctl.values.difference import LINE_BYTES
from kvorum.undo import Conflict, Difference, Plan
from kvorum.undo.reading import Merge, check_revision
from kvorum.undo.revisions import Revisions
from kvorum.undo.selection import Selection

_UNDO = plans.Wording(
    "undo",
    "Undoing",
    {
        "lease-live": "they belong to a live lease, as a lock or a registration does. --live-leases overwrite writes "
        "them too, which can give a lock two holders",
        "lease-ended": "their lease has ended. --ended-leases detach restores them without a lease",
        "too-large": "a transaction with their value exceeds the cluster's --max-request-bytes",
        "conflict": "somebody else has changed them",
    },
)


# ---- diff


@click.command("diff", cls=SelectingCommand, short_help="Shows what has changed between two revisions or times")
@key_argument
@prefix_option
@click.option("--from", "first", type=RevisionOrTime(), required=True, help=f"The older revision, or {times.HELP}.")
@click.option("--to", "last", type=RevisionOrTime(), help="The newer revision or time.  [default: the present]")
@archives.options
@with_settings
def diff(
    settings: Settings,
    one_key: bytes | None,
    prefix: bytes | None,
    first: Moment,
    last: Moment | None,
    **archive: Any,
) -> None:
    """Lists the keys that were added, changed or deleted between two revisions or times, with their old (-) and new (+)
    values: one KEY, those under --prefix, or else all keys. A key has changed if its value or its lease differs.
    A time before the cluster's first write stands for the empty cluster. Compacted revisions need --archive. With
    --archive and --to, the command also works without the cluster."""
    keys = selection(one_key, prefix)
    out = Output(settings)
    ends = {"--from": first, "--to": last or Moment()}
    for flag, moment in ends.items():
        _check_revisions(moment.revision)
        if moment.time is not None:
            announce(flag, moment.time)
    needs_present = last is None
    progress.keep_out_of_output()
    with archives.sources(settings, keys.start, needs_present=needs_present, **archive) as found, ExitStack() as stack:
        stack.enter_context(progress.task("Comparing"))
        client = cast(SyncClient, found.client)  # the steps that read a backup do not use it
        old, new = sides = [Side(keys, found.backup, stack) for _ in ends]
        warn_once = functools.cache(warn)
        for side, (flag, moment) in zip(sides, ends.items(), strict=True):
            run(client, side.open_cluster(*moment, flag, warn_once) if found.client else side.open_backup(*moment))
        if found.backup or any(moment.time for moment in ends.values()):
            print(f"Comparing revision {old.revision} with {new.revision}", file=sys.stderr, flush=True)
        merge = Merge(old.page, new.page)
        is_unchanged = True
        while page := run(client, merge.differences()):
            is_unchanged = False
            for difference in page:
                _print_difference(out, difference)
    if is_unchanged:
        _mention_prefix(out, keys)


def _mention_prefix(out: Output, keys: Selection) -> None:
    """After an empty result for a single key, print that the key is unchanged and suggest --prefix.

    If --prefix was forgotten, an empty result must not read as "nothing has changed under this prefix".
    """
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


def _print_difference(out: Output, difference: Difference) -> None:
    key, old, new = difference
    if out.json:
        out.record(kind=difference.kind, key=key, old=_fields(old), new=_fields(new))
        return
    if old and new:
        lease = f" ({lease_name(old.lease)} -> {lease_name(new.lease)})" if old.lease != new.lease else ""
    else:
        lease = "".join(f" ({lease_name(kv.lease)})" for kv in (old, new) if kv and kv.lease)
    lines = [f"{difference.kind} {out.text(key)}{lease}"]
    # A terminal gets a diff of the two values. Other output gets both whole, and the diff too if one is long.
    if old and new and old.value != new.value and sys.stdout.isatty():
        lines += [f"  {row}" for row in out.difference(old.value, new.value)]
    elif not (old and new and old.value == new.value):
        lines += [f"  {sign} {out.text(kv.value)}" for sign, kv in (("-", old), ("+", new)) if kv]
        if old and new and max(len(old.value), len(new.value)) > LINE_BYTES:
            lines += [f"    {row}" for row in out.difference(old.value, new.value)]
    out.line("\n".join(lines))


def _fields(kv: pb.KeyValue | None) -> dict[str, Any] | None:
    if kv is None:
        return None
    return {name: getattr(kv, name) for name in ("create_revision", "mod_revision", "version", "value", "lease")}


# ---- undo


@click.command("undo", cls=SelectingCommand, short_help="Puts a key or a range of keys back as it was")
@key_argument
@prefix_option
@click.option(
    "--revision",
    "revisions",
    multiple=True,
    metavar="REVS",
    help="Take back only these revisions, such as 812 or 812,815-820. @FILE reads the list from a file.",
)
@click.option("--to-revision", type=Revision(), metavar="REV", help="Put the keys back as they were at this revision.")
@click.option("--to-time", type=times.Time(), help=f"Put the keys back as they were at {times.HELP}.")
@plans.yes_option
@plans.dry_run_option
@plans.diff_option
@click.option(
    "--force",
    is_flag=True,
    help="Let a --prefix such as prod change keys outside prod/, or put back all keys if no KEY or --prefix is given.",
)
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
@plans.skip_conflicts_option
@archives.options
@click.option("--snapshot", metavar="FILE", help="Read a compacted revision from this snapshot file.")
@plans.state_file_option
@click.option("--restart", is_flag=True, help="Discard an unfinished undo, and make a new plan.")
@with_settings
def undo(
    settings: Settings,
    one_key: bytes | None,
    prefix: bytes | None,
    revisions: tuple[str, ...],
    yes: bool,
    dry_run: bool,
    with_diff: bool,
    force: bool,
    skip_conflicts: bool,
    **options: Any,
) -> None:
    """Puts one KEY, or the keys under --prefix, back as they were, with new writes that watchers see. Shows the plan
    and asks first. With --revision, it touches only the keys that those revisions changed, and needs no KEY.

    It stops if somebody else changes one of the keys meanwhile. An undo that needs several transactions can be
    interrupted, and the same command resumes it.
    """
    keys = selection(one_key, prefix)
    if not (keys.key or revisions or force):
        raise click.UsageError("give either a KEY or --prefix PREFIX. To put back all keys, add --force")
    out = Output(settings)
    reverted = _read_revisions(revisions) if revisions else None
    if [reverted, options["to_revision"], options["to_time"]].count(None) != 2:
        raise Failure(Exit.BAD_ARGS, "undo needs either --to-revision or --to-time, or else --revision")
    _check_revisions(options["to_revision"])
    archives.check(options["archive"], options["age_identities"], options["history"])
    if options["to_time"] is not None:
        times.announce("--to-time", options["to_time"])
    with_values = plans.may_show_values(sys.stdout, yes=yes, with_diff=with_diff)
    with settings.connected() as client, ExitStack() as stack:
        cluster_id = client.hello().header.cluster_id
        path = options["state_file"] or plans.state_file("undo", cluster_id, keys, reverted)
        # A dry run uses the state file only to show an unfinished undo. Otherwise its plan is temporary.
        if dry_run and (options["restart"] or not os.path.exists(path)):
            path = None
        elif not options["state_file"]:
            plans.make_directory(path.parent)
        else:
            stack.enter_context(saved_plans.linked(options["state_file"], cluster_id))
        options.update(state_file=path, revision=reverted and str(reverted), check_writes=not dry_run)
        try:
            with progress.clock("Planning"):
                plan = client.plan_undo(keys.key, exact=keys.exact, **options)
        except ValueError as error:
            raise Failure(Exit.BAD_ARGS, str(error)) from None
        with plan, ExitStack() as ending:
            ending.callback(begin_clean_up)
            if plan._selects_nothing:
                raise _nothing_selected(out, keys, reverted, plan.revision)
            with progress.task("Listing the plan"):
                if not force:
                    refuse_neighbours(plan, keys)
                _print_plan(out, plan, keys, reverted, whole=dry_run, with_values=with_values)
            if not any(plan.counts.values()):
                _mention_prefix(out, keys)
            if dry_run:
                return
            if not skip_conflicts:
                _refuse_known_conflicts(plan)
            if plan.remaining and not yes:
                plans.confirm()
            try:
                _apply(plan, skip_conflicts, by_time=options["to_time"] is not None, is_revert=bool(reverted))
            finally:
                if reverted:
                    # The reverted revisions can be the writes of an unfinished undo, whose plan must learn of that.
                    saved_plans.report_revert(plan, reverted)
            revert = plans.revert_of(plan)
            plans.print_result(out, plan, revert.text, with_values=with_values, undo=revert.command)
            if too_large := plan.counts.get("too-large"):
                raise Failure(Exit.ERROR, f"{key_count(too_large)} not restored: {_UNDO.reasons['too-large']}")


def _read_revisions(arguments: tuple[str, ...]) -> Revisions:
    try:
        return Revisions.of(",".join(Path(one[1:]).read_text() if one.startswith("@") else one for one in arguments))
    except OSError as error:
        raise Failure(Exit.IO, f"cannot read {error.filename}: {error.strerror}") from None
    except ValueError as error:
        raise Failure(Exit.BAD_ARGS, f"--revision: {error}") from None


def _nothing_selected(out: Output, keys: Selection, reverted: Revisions | None, revision: int) -> Failure:
    """The error for an undo that selects no key: `reverted` wrote none, or none exists now or at `revision`."""
    subject = "no key"
    if keys.exact:
        subject += f' "{out.text(keys.key)}"'
    elif keys.key:
        subject += f' that starts with "{out.text(keys.key)}"'
    if reverted:
        problem = f"{_name_revisions(reverted)} wrote {subject}"
    else:
        problem = f"there is {subject}, now or at revision {revision}"
    if keys.exact:
        problem += ". For all keys that start with this text, add --prefix"
    selected: Sequence[str | bytes] = ["--", keys.key] if keys.exact else prefix_words(keys.key)
    history = advice.command("history", *selected)
    return Failure(Exit.ERROR, f"nothing was changed: {problem}. This lists the writes of the selection:\n  {history}")


def _refuse_known_conflicts(plan: Plan) -> None:
    try:
        plan._refuse_known_conflicts()
    except Conflict as conflict:
        raise Failure(
            Exit.ERROR,
            f"nothing was changed: {conflict.text}\nTo leave such keys alone, repeat the command with "
            "--skip-conflicts. To take back the later revision too, add it to --revision. This lists it:\n"
            f"  {advice.command('history', '--', conflict.key)}",
        ) from None


def _name_revisions(revisions: Revisions) -> str:
    count = sum(last - first + 1 for first, last in revisions.spans)
    return f"revision {revisions}" if count == 1 else f"{count} revisions from {revisions.first} to {revisions.last}"


def _print_plan(
    out: Output, plan: Plan, keys: Selection, reverted: Revisions | None, *, whole: bool, with_values: bool
) -> None:
    if not plan.verified:
        warn(f"nothing shows whether {plan.source} is a backup of this cluster: check the plan")
    if plan.resumed and (count := run(plan._client, plan._count_changed_writes())):
        warn(f"{key_count(count)} marked as done changed after the earlier run. Only those still as planned will count")
    source = f", read from {plan.source}" if plan.source else ""
    title = "Resuming the undo" if plan.resumed else "Undo"
    subject = f'the key "{out.text(keys.key)}"' if keys.exact else f'"{out.text(keys.key)}"'
    if not keys.key:
        subject = "all keys"
    if reverted:
        place = f" for {subject}" if keys.key else ""
        title += f" of {_name_revisions(reverted)}{place}, at revision {plan.base_revision}{source}:"
    else:
        title += f" of {subject} from revision {plan.base_revision} to {plan.revision}{source}:"
    plans.print_plan(out, plan, _UNDO, title, whole=whole, with_values=with_values)


def _apply(plan: Plan, skip_conflicts: bool, *, by_time: bool, is_revert: bool = False) -> None:
    """Apply the plan, with the advice on how to resume it if it stops.

    An undo to a time (`by_time`) is resumed by its revision, because a time such as 10m means a later moment in the
    next run. One that takes back chosen revisions (`is_revert`) is resumed by the same command.
    """
    resume = "To resume it, repeat the command"
    if is_revert:
        after_conflict = f"{resume} with --skip-conflicts, which leaves such keys alone. --restart makes a new plan."
    else:
        resume += f" with --to-revision {plan.revision}{' instead of --to-time' if by_time else ''}"
        after_conflict = (
            f"{resume} and --skip-conflicts, which leaves such keys alone. --restart makes a new plan that includes "
            "them."
        )
    plans.apply(plan, _UNDO, skip_conflicts, resume=resume, after_conflict=lambda _: after_conflict)
