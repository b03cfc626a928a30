"""The commands copy and move (docs/develop/copy.md)."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial

import click

from kvorum._shared.cli import progress
from kvorum.ctl.base import plans
from kvorum.ctl.base.conflict_record import ConflictRecord
from kvorum.ctl.base.errors import Exit, Failure, note
from kvorum.ctl.base.mistaken_prefix import refusal
from kvorum.ctl.base.options import Command, Settings, with_settings
from kvorum.ctl.base.parameter_types import Bytes
from kvorum.ctl.base.plans import key_count
from kvorum.ctl.copying.planning import TransferPlan
from kvorum.ctl.copying.transfer import Doubtful, MissingSource, Mistake, Transfer
from kvorum.undo.results import name
from kvorum.undo.selection import Selection

_REASONS = {
    "lease-live": "they belong to a live lease, as a lock or a registration does. --live-leases overwrite includes "
    "them, except for entries in the queue of a lock or an election",
    "lease-ended": "their lease has ended",
    "too-large": "with their names, they exceed the cluster's --max-request-bytes. Raise that, and repeat the command",
    "conflict": "they exist at the destination with another value, or somebody else has changed them",
}

_PARAMETERS = (
    click.argument("source", type=Bytes()),
    click.argument("destination", type=Bytes()),
    click.option("--prefix", is_flag=True, help="SOURCE and DESTINATION are prefixes, such as staging/ and prod/."),
    click.option("--overwrite", is_flag=True, help="Replace destination keys that have another value."),
    click.option(
        "--force",
        is_flag=True,
        help="Go on although a prefix such as prod selects keys outside prod/, or only one name ends with a separator.",
    ),
    plans.yes_option,
    plans.dry_run_option,
    plans.diff_option,
    click.option(
        "--live-leases",
        type=click.Choice(["skip", "overwrite"]),
        default="skip",
        help="Leave out a key that has a lease on either side (skip), or treat it like any other (overwrite). The "
        "destination gets the source's lease, or none.  [default: skip]",
    ),
    plans.skip_conflicts_option,
    plans.conflict_file_option,
    plans.restart_conflict_option,
)


def _with_parameters[F: Callable[..., object]](function: F) -> F:
    for parameter in reversed(_PARAMETERS):
        function = parameter(function)
    return function


def _command(verb: str, short_help: str, help: str) -> click.Command:
    """The command `verb`, which is copy or move."""

    @click.command(verb, cls=Command, short_help=short_help, help=help)
    @_with_parameters
    @with_settings
    def command(
        settings: Settings,
        source: bytes,
        destination: bytes,
        prefix: bool,
        overwrite: bool,
        force: bool,
        yes: bool,
        dry_run: bool,
        with_diff: bool,
        live_leases: str,
        skip_conflicts: bool,
        state_file: str | None,
        restart: bool,
    ) -> None:
        out = plans.Output(settings)
        with_values = plans.may_show_values(sys.stdout, yes=yes, with_diff=with_diff)
        keys = Selection(source, exact=not prefix)
        transfer = Transfer(keys, destination, verb == "move", overwrite, live_leases == "overwrite", force)
        with settings.connected() as client, TransferPlan(client, transfer) as plan:
            _prepare(plan, dry_run=dry_run)
            record = ConflictRecord(plan, verb, keys, state_file)
            if skip_conflicts and not restart:
                with progress.clock("Looking for conflicts"):
                    record.skip_changes()
            with progress.task("Listing the plan"):
                _print_plan(out, plan, whole=dry_run, with_values=with_values)
            if not skip_conflicts:
                _refuse_existing(plan)
            if dry_run:
                return
            if plan.remaining and not yes:
                plans.confirm()
            _apply(out, plan, record, skip_conflicts, with_values=with_values)
            _report_rest(plan, skip_conflicts)

    return command


copy = _command(
    "copy",
    "Copies a key or a prefix, after showing a plan",
    """Copies the key SOURCE to DESTINATION, or with --prefix all keys that start with SOURCE. Shows the plan and asks
    first.

    It stops if somebody else changes one of the keys meanwhile. If it needs several transactions, it can be
    interrupted, and the same command resumes it.
    """,
)
move = _command(
    "move",
    "Renames a key or a prefix, after showing a plan",
    """Renames the key SOURCE to DESTINATION, or with --prefix all keys that start with SOURCE. Shows the plan and asks
    first. Each key is deleted in the transaction that writes its destination.

    It stops if somebody else changes one of the keys meanwhile. If it needs several transactions, it can be
    interrupted, and the same command resumes it.
    """,
)


def _prepare(plan: TransferPlan, *, dry_run: bool) -> None:
    """Make the plan. The error for a mistaken name gets the flag that is its remedy."""
    try:
        with progress.clock("Planning"):
            plan.prepare(check_writes=not dry_run)
    except MissingSource as error:
        hint = " For all keys that start with this text, add --prefix." if error.is_prefix else ""
        raise Failure(Exit.ERROR, f"nothing was changed: {error.text}.{hint}") from None
    except Doubtful as error:
        raise refusal(f"{error.text}.", "If the names are right, add --force.") from None
    except Mistake as error:
        raise refusal(f"{error.text}.") from None


def _wording(transfer: Transfer) -> plans.Wording:
    return plans.Wording(transfer.verb, "Moving" if transfer.is_move else "Copying", _REASONS)


def _print_plan(out: plans.Output, plan: TransferPlan, *, whole: bool, with_values: bool) -> None:
    transfer = plan.transfer
    names = f'from "{out.text(transfer.source.key)}" to "{out.text(transfer.destination)}"'
    title = f"{transfer.verb.capitalize()} of {key_count(plan.selected)} {names} at revision {plan.base_revision}:"
    plans.print_plan(out, plan, _wording(transfer), title, whole=whole, with_values=with_values)
    if plan.unrelated:
        note(f"the destination keeps {key_count(plan.unrelated)} that the source lacks")


def _refuse_existing(plan: TransferPlan) -> None:
    if (key := plan.existing_key) is not None:
        others = plan.counts["conflict"] - 1
        more = f", like {others} more" if others else ""
        raise Failure(
            Exit.ERROR,
            f"nothing was changed: the destination {name(key)} already exists with another value{more}.\n"
            "To replace such keys, add --overwrite. To leave them and their sources alone, add --skip-conflicts.",
        )


def _apply(
    out: plans.Output, plan: TransferPlan, record: ConflictRecord, skip_conflicts: bool, *, with_values: bool
) -> None:
    """Apply the plan, and print the result and how to revert it. A conflict is saved in `record`."""
    if plan.transfer.overwrite:
        save = partial(record.save, effect="can overwrite that change", way_round="omit --overwrite")
    else:
        save = partial(record.save, effect="includes the changed key", way_round="check the new plan")
    resume = "To resume it, repeat the command"
    plans.apply(plan, _wording(plan.transfer), skip_conflicts, resume=resume, after_conflict=save)
    revert = plans.revert_of(plan)
    plans.print_result(out, plan, revert.text, with_values=with_values, undo=revert.command)
    record.remove()


def _report_rest(plan: TransferPlan, skip_conflicts: bool) -> None:
    """Report the source's keys that the plan has not included. Raises Failure if the work is incomplete."""
    transfer = plan.transfer
    done = "moved" if transfer.is_move else "copied"
    problems = []
    if plan.withheld:
        reasons = (_REASONS[action] for action in sorted(plan.counts.keys() & _REASONS.keys() - {"conflict"}))
        problems.append(f"{key_count(plan.withheld)} not {done}: {'; or '.join(reasons)}")
    if plan.newcomer is not None:
        text = (
            f"keys that were created after the plan are not {done}, such as {name(plan.newcomer)}. "
            "To include them, repeat the command"
        )
        if transfer.is_move and not skip_conflicts:
            problems.append(text)
        else:
            note(text)
    if problems:
        raise Failure(Exit.ERROR, "\n".join(problems))
