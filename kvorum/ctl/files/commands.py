"""The commands export and import (docs/develop/files.md)."""

from __future__ import annotations

import gc
import os
import sys
from functools import partial

import click

from kvorum._shared.bounded_read import read_at_most
from kvorum._shared.cli import progress, times
from kvorum._shared.overview.addresses import is_etcd
from kvorum._shared.printable import printable
from kvorum.ctl.base import advice, plans
from kvorum.ctl.base.conflict_record import ConflictRecord
from kvorum.ctl.base.errors import Exit, Failure, note, warn
from kvorum.ctl.base.key_selection import SelectingCommand, prefix_words, selection
from kvorum.ctl.base.mistaken_prefix import refuse_neighbours
from kvorum.ctl.base.moments import Moment, RevisionOrTime, revision_of
from kvorum.ctl.base.options import Command, Settings, is_given, with_settings
from kvorum.ctl.base.parameter_types import Bytes
from kvorum.ctl.base.plans import key_count
from kvorum.ctl.files import plan_checks, reading
from kvorum.ctl.files.exporting import Export
from kvorum.ctl.files.importing import ImportPlan, Wanted
from kvorum.ctl.files.tree import FileError
from kvorum.ctl.files.writing import FORMATS
from kvorum.undo.plan_file import PlanFile
from kvorum.undo.results import Conflict, UndoError
from kvorum.undo.selection import Selection

DIFFERS = 10
"""The exit code of `import --exit-code` if the file and the cluster differ. The lower codes are errors."""

_OTHER_FORMATS = (".env", ".toml", ".properties")
"""The suffixes of files that an import refuses. Some of them are valid YAML, which would give other keys."""

_IMPORT = plans.Wording(
    "import",
    "Importing",
    {
        "lease-live": "they belong to a live lease, as a lock or a registration does. --live-leases overwrite updates "
        "or deletes them too",
        "lease-ended": "their lease has ended",
        "conflict": "somebody else has changed them",
    },
)


def _note_leases(count: int) -> None:
    if count:
        note(f"{key_count(count)} with a lease left out, because an import makes keys permanent. See --with-leases")


# ---- export


@click.command("export", cls=SelectingCommand, short_help="Prints the keys below a prefix as JSON or YAML")
@click.argument("argument", type=Bytes(), required=False, metavar="[PREFIX]")
@click.option("--prefix", type=Bytes(), help="The same as PREFIX.  [default: all keys]")
@click.option(
    "--format", type=click.Choice(["json", "yaml"], case_sensitive=False), default="json", help="[default: json]"
)
@click.option("--rev", "moment", type=RevisionOrTime(), help=f"Export this revision, or {times.HELP}.")
@click.option("--with-leases", is_flag=True, help="Include the keys that have a lease, but not the leases.")
@with_settings
def export(
    settings: Settings,
    argument: bytes | None,
    prefix: bytes | None,
    format: str,
    moment: Moment | None,
    with_leases: bool,
) -> None:
    """Prints a sorted map from the keys below PREFIX, without the prefix, to their values, all at one revision.
    `import` reads it. Keys and values that are not UTF-8 are written in base64, and marked."""
    if argument is not None and prefix is not None:
        raise click.UsageError("give one prefix. To write a file, redirect the output: > FILE")
    prefix = selection(argument, prefix).key
    # -w json and -w yaml also choose the format, unless --format is given.
    if settings.write_out in FORMATS and not is_given("format"):
        format = settings.write_out
    elif settings.write_out != format:
        settings.ignore_format()
    progress.keep_out_of_output()
    with settings.connected() as client, progress.task("Exporting"):
        keys = Export(client, prefix, revision_of(client, moment, "--rev"), with_leases=with_leases)
        try:
            sys.stdout.buffer.writelines(keys.parts(format))
            sys.stdout.buffer.flush()
        except BrokenPipeError:
            raise
        except OSError as error:
            raise Failure(Exit.IO, f"cannot write the export: {error.strerror}") from None
    _note_leases(keys.left_out)
    if not keys.written and not keys.left_out:
        note(f'no key starts with "{printable(prefix)}" at revision {keys.revision}')


# ---- import


@click.command("import", cls=Command, short_help="Writes the keys of a JSON or YAML file, after showing a plan")
@click.argument("file", default="-", metavar="[FILE]")
@click.option("--prefix", type=Bytes(), help="Put this before each key of the file, such as prod/.")
@click.option("--prune", is_flag=True, help="Also delete the keys below --prefix that the file lacks.")
@click.option(
    "--force",
    is_flag=True,
    help="Go on although a --prefix such as prod would change keys outside prod/, a prune would keep none of the "
    "present keys or has no --prefix, or stored keys would stay inside the file's lists.",
)
@click.option("--document", type=click.IntRange(min=1), metavar="N", help="Of several documents, import the Nth.")
@plans.yes_option
@plans.dry_run_option
@plans.diff_option
@click.option("--exit-code", is_flag=True, help=f"With --dry-run: exit with {DIFFERS} if anything differs.")
@click.option("--with-leases", is_flag=True, help="Include the keys that had a lease in etcdctl's output.")
@click.option(
    "--live-leases",
    type=click.Choice(["skip", "overwrite"]),
    default="skip",
    help="Leave a key that has a lease as it is (skip), or update and prune it like any other (overwrite). An update "
    "keeps the lease.  [default: skip]",
)
@plans.skip_conflicts_option
@plans.conflict_file_option
@plans.restart_conflict_option
@with_settings
def import_keys(
    settings: Settings,
    file: str,
    prefix: bytes | None,
    prune: bool,
    force: bool,
    document: int | None,
    yes: bool,
    dry_run: bool,
    with_diff: bool,
    exit_code: bool,
    with_leases: bool,
    live_leases: str,
    skip_conflicts: bool,
    state_file: str | None,
    restart: bool,
) -> None:
    """Creates and updates keys so that they have the values in FILE, or in standard input. Shows the plan and asks
    first.

    The file is JSON or YAML, as `export` writes it, whose nested levels are joined with /. It can also be the
    output of `consul kv export` or `etcdctl get -w json`. The import stops at a key that has changed since the plan.
    If it needs several transactions, it can be interrupted, and the same command resumes it.
    """
    out = plans.Output(settings)
    if prune and not prefix and not force:
        raise Failure(Exit.BAD_ARGS, "--prune needs --prefix. To prune the whole store, add --force")
    if exit_code and not dry_run:
        raise Failure(Exit.BAD_ARGS, "--exit-code needs --dry-run")
    if gc.isenabled():  # the collector would walk the file's keys again and again, and they have no cycles
        gc.disable()
        click.get_current_context().call_on_close(gc.enable)
    with_values = plans.may_show_values(sys.stdout, yes=yes, with_diff=with_diff)
    with_excerpts = plans.may_show_values(sys.stderr, yes=yes, with_diff=with_diff)
    content = _read(file, prefix or b"", with_leases, document, with_excerpts=with_excerpts)
    if prune and not content.values:
        raise Failure(Exit.INVALID_INPUT, "the file has no keys, so it does not prune. To delete all, use `del`")
    if prune and content.has_only_empty_collections and not force:
        raise Failure(
            Exit.INVALID_INPUT, "the file has only empty maps or lists, so it does not prune. --force prunes anyway"
        )
    wanted = Wanted(prefix or b"", content.values, prune, live_leases == "overwrite", frozenset(content.leased))
    with settings.connected() as client, ImportPlan(client) as plan:
        with progress.clock("Planning"):
            plan.prepare(wanted, dry_run=dry_run)
        if not force:
            with progress.task("Checking the plan"):
                _refuse_mistakes(plan, wanted, content.lists, whole=dry_run)
        # For --exit-code. `withheld` counts the file's keys that stay unwritten because they have a live lease. This
        # comes before skip_changes(), so that the keys that it skips still count as differences.
        differs = plan.remaining or plan.withheld
        record = ConflictRecord(plan, "import", wanted.keys, state_file)
        if skip_conflicts and not restart:
            with progress.clock("Looking for conflicts"):
                record.skip_changes()
        with progress.task("Listing the plan"):
            _print_plan(out, plan, wanted, whole=dry_run, with_values=with_values)
        if dry_run:
            raise click.exceptions.Exit(DIFFERS if exit_code and differs else Exit.OK)
        if plan.remaining and not yes:
            plans.confirm(has_read_stdin=file == "-")
        _remove_saved_plan(plan.cluster_id, wanted)
        has_undo = not is_etcd(client.hello())
        _apply(out, plan, wanted, record, skip_conflicts, has_undo=has_undo, with_values=with_values)


def _read(file: str, prefix: bytes, with_leases: bool, document: int | None, *, with_excerpts: bool) -> reading.Content:
    """Read and parse the file, or standard input for "-", and print its warnings.

    Unless `with_excerpts` is set, an error hides the text that it would quote from the file.
    """
    source = "standard input" if file == "-" else file
    for suffix in _OTHER_FORMATS:
        if file.lower().endswith(suffix):
            problem = f"import does not read the {suffix} format"
            remedy = "Convert the file to JSON or YAML. If it already is, pass it on standard input"
            raise Failure(Exit.INVALID_INPUT, f"{file}: {problem}. {remedy}")
    try:
        if file != "-":
            with open(file, "rb") as stream:
                raw = read_at_most(stream, reading.BYTES_MAX + 1)
        elif sys.stdin is None or sys.stdin.isatty():
            raise click.UsageError("give a FILE, or pipe it into standard input")
        else:
            raw = read_at_most(sys.stdin.buffer, reading.BYTES_MAX + 1)
    except OSError as error:
        raise Failure(Exit.IO, f"cannot read {file}: {error.strerror}") from None
    try:
        with progress.clock("Reading"):
            content = reading.read(raw, prefix, with_leases=with_leases, document=document)
    except FileError as error:
        problem = str(error)
        if error.excerpt and not with_excerpts:
            problem = f"{error.with_excerpt('<hidden>')}. --diff shows the hidden text"
        raise Failure(Exit.INVALID_INPUT, f"{source}: {problem}") from None
    for warning in content.warnings:
        warn(f"{source}: {warning}")
    _note_leases(len(content.leased))
    if content.flagged:
        note(f"Consul's flags of {key_count(content.flagged)} are not imported")
    return content


def _refuse_mistakes(plan: ImportPlan, wanted: Wanted, lists: set[bytes], *, whole: bool) -> None:
    """Raise Failure if the plan needs --force. `lists` has the key prefix of each of the file's lists."""
    has_own_slash = wanted.start.startswith(wanted.prefix + b"/")  # as after `export --prefix staging`
    further_step = ", and remove the slash from the start of the file's keys" if has_own_slash else ""
    refuse_neighbours(plan, Selection(wanted.prefix), further_step=further_step)
    if wanted.prune:
        plan_checks.refuse_total_prune(plan, wanted)
    else:
        plan_checks.refuse_mixed_lists(plan, wanted, lists, whole=whole)


def _remove_saved_plan(cluster_id: int, wanted: Wanted) -> None:
    """Delete the plan file that an interrupted import of release 0.6.0 has left, if there is one.

    The values in that file may be secret, and the present import supersedes it.
    """
    path = plans.state_file("import", cluster_id, wanted.keys)
    if os.path.exists(path):
        try:
            PlanFile(path).close(remove=True)
            path.with_name(f"{path.name}-journal").unlink(missing_ok=True)  # of a process that was killed
        except (UndoError, OSError) as error:
            warn(f"the plan of an earlier import is not removed: {error}")


def _print_plan(out: plans.Output, plan: ImportPlan, wanted: Wanted, *, whole: bool, with_values: bool) -> None:
    place = f' into "{out.text(wanted.prefix)}"' if wanted.prefix else ""
    title = f"Import of {key_count(len(wanted.values))}{place} at revision {plan.base_revision}:"
    plans.print_plan(out, plan, _IMPORT, title, whole=whole, with_values=with_values)


def _apply(
    out: plans.Output,
    plan: ImportPlan,
    wanted: Wanted,
    record: ConflictRecord,
    skip_conflicts: bool,
    *,
    has_undo: bool,
    with_values: bool,
) -> None:
    """Apply the plan, and print the result and how to revert it: by `undo` if `has_undo`, or else from an export.

    A conflict is saved in `record`. Raises Failure if keys of the file were skipped because they have a live lease.
    """
    resume = "To resume it, repeat the command"
    save = partial(record.save, effect="overwrites that change", way_round="make it in the file too")
    if has_undo:
        plans.apply(plan, _IMPORT, skip_conflicts, resume=resume, after_conflict=save)
        revert = plans.revert_of(plan)
        plans.print_result(out, plan, revert.text, with_values=with_values, undo=revert.command)
    else:
        command = advice.command("export", *prefix_words(wanted.keys.key), "--rev", str(plan.base_revision))
        way_back = f"`{command}` prints the keys as they were"
        resume += f". {way_back}"

        def after_conflict(conflict: Conflict) -> str:
            return f"{save(conflict)} {way_back}."

        plans.apply(plan, _IMPORT, skip_conflicts, resume=resume, after_conflict=after_conflict, has_undo=False)
        revert_text = f"This prints the keys as they were:\n  {command}"
        plans.print_result(out, plan, revert_text, with_values=with_values)
    record.remove()
    if plan.withheld:
        raise Failure(
            Exit.ERROR, f"{key_count(plan.withheld)} of the file not written: {_IMPORT.reasons['lease-live']}"
        )
