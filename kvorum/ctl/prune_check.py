"""Refuses `import --prune` with a mistaken prefix or file, and says what was probably meant.

The suggested commands are guesses, so they lack --yes. None prunes a key outside the prefix that was given.
"""

from __future__ import annotations

import click

from kvorum.ctl import advice
from kvorum.ctl.errors import Exit, Failure
from kvorum.ctl.key_selection import prefix_words
from kvorum.ctl.options import is_given
from kvorum.ctl.plans import key_count
from kvorum.recipes.steps import run
from kvorum.sync.client import Client
from kvorum.undo.importing import ImportPlan, Wanted
from kvorum.undo.mistaken_prefix import better_prefixes, source_prefix
from kvorum.undo.results import name

_SUGGESTIONS_MAX = 3
_PLAN_OPTIONS = ("dry_run", "exit_code", "live_leases", "skip_conflicts")
_FILE_OPTIONS = ("document", "with_leases")


def refuse_mistake(client: Client, plan: ImportPlan, wanted: Wanted, *, has_only_lists: bool) -> None:
    """Raise Failure if an import would delete keys, matches no stored key, and shows a sign of a mistake.

    The signs are that the file matches under another prefix, that its keys still have the prefix that they were
    exported from, or that it has only lists, like an error response.
    """
    counts = plan.counts
    # A file whose keys are not all new matches a stored key, and so is not suspect.
    if "delete" not in counts or counts.get("create") != len(wanted.values):
        return
    if others := better_prefixes(wanted.prefix, wanted.values, plan.pruned_keys()):
        remedy = _use_another_prefix(wanted.prefix, others[:_SUGGESTIONS_MAX])
    elif source := run(client, source_prefix(wanted.prefix, wanted.values, plan.pruned_keys())):
        remedy = _copy(source, wanted.prefix)
    elif has_only_lists:
        raise Failure(
            Exit.INVALID_INPUT,
            f"nothing was changed: the file has only lists, and matches no present key. The import would create keys "
            f"such as {name(wanted.start)}, and delete {key_count(counts['delete'])}.\n"
            "If the file is right, repeat the command with --force.",
        )
    else:
        return
    raise Failure(
        Exit.BAD_ARGS,
        f"nothing was changed: the prefix {name(wanted.prefix)} looks mistaken. The file matches no present key, so "
        f"the import would create keys such as {name(wanted.start)}, and delete {key_count(counts['delete'])}.\n"
        f"{remedy}\nIf the prefix is right, repeat the command with --force.",
    )


def _use_another_prefix(given: bytes, others: list[bytes]) -> str:
    """The advice to import with one of the prefixes `others` in place of `given`, with a command for each."""
    file = click.get_current_context().params["file"]
    arguments = []
    if file != "-":
        arguments.append(f"./{file}" if file.startswith("-") else file)
    options = _given_options(*_PLAN_OPTIONS, *_FILE_OPTIONS)
    lines = [f"It matches under another prefix. You probably meant{' one of these' if others[1:] else ''}:"]
    for other in others:
        prune = ["--prune"] if _can_prune(given, other) else []
        lines.append("  " + advice.command("import", *arguments, *prefix_words(other), *prune, *options))
    if not _can_prune(given, others[0]):
        lines.append("With that prefix, --prune could delete unrelated keys.")
        if given.startswith(others[0]):
            surplus = given.removeprefix(others[0])
            lines[-1] += f" To prune {name(given)}, remove {name(surplus)} from the start of the file's keys."
    return "\n".join(lines)


def _can_prune(given: bytes, other: bytes) -> bool:
    """Whether --prune is safe with the suggested prefix `other`: it lies within `given` and ends with a separator.

    Without a final separator, prod would also cover products/.
    """
    return other.startswith(given) and other[-1:].isascii() and not other[-1:].isalnum()


def _copy(source: bytes, target: bytes) -> str:
    """The advice for a file whose keys still have the prefix `source`.

    Its commands copy the cluster's keys under `source` to `target`.
    """
    exporting = advice.command("export", *prefix_words(source))
    importing = advice.command("import", *prefix_words(target), "--prune", *_given_options(*_PLAN_OPTIONS))
    return (
        f"The file's keys already have the prefix {name(source)}. Remove it from them, or copy its present keys:\n"
        f"  {exporting} | {importing}"
    )


def _given_options(*names: str) -> list[str]:
    values = click.get_current_context().params
    words = []
    for given in filter(is_given, names):
        option = "--" + given.replace("_", "-")
        words.append(option if values[given] is True else f"{option}={values[given]}")
    return words
