"""Refuses the plan of an import that suggests a mistaken prefix or file. --force omits these checks.

They run before the plan is shown, also in a dry run, which therefore predicts the real one.
"""

from __future__ import annotations

from kvorum._client.steps import run
from kvorum.ctl.base import plans
from kvorum.ctl.base.mistaken_prefix import refusal
from kvorum.ctl.base.plans import key_count
from kvorum.ctl.files import list_leftovers
from kvorum.ctl.files.importing import ImportPlan, Wanted
from kvorum.undo.results import name


def refuse_total_prune(plan: ImportPlan, wanted: Wanted) -> None:
    """Raise Failure if an import would delete keys, and the file has none of the present ones."""
    counts = plan.counts
    if "delete" in counts and _matches_nothing(plan, wanted):
        raise refusal(
            f"the file has none of the present keys. The import would delete {key_count(counts['delete'])}, such as "
            f"{name(next(plan.pruned_keys()))}, and create keys such as {name(wanted.start)}.",
            "Check the prefix, and that the file is not an error response. If both are right, add --force.",
        )


def refuse_mixed_lists(plan: ImportPlan, wanted: Wanted, lists: set[bytes], *, whole: bool) -> None:
    """Raise Failure if an import without a prune would leave stored keys inside the file's lists.

    An example is hosts/2 if the file's list `hosts` has only two elements. With `whole`, all such keys are listed.
    """
    keys: list[bytes] = []
    run(plan._client, list_leftovers.find(lists, wanted, keys.append))
    if not keys:
        return
    shown = keys if whole else keys[: plans.SHOWN_KEYS]
    lines = [f"the file lacks {key_count(len(keys))} inside its lists, which would mix with its elements:"]
    lines += [f"  {name(key)}" for key in shown]
    if len(shown) < len(keys):
        lines.append(f"  ... and {len(keys) - len(shown)} more, which --dry-run lists")
    if wanted.prefix:
        options = "--prune --force" if _matches_nothing(plan, wanted) else "--prune"
        lines.append(f"To delete them and every other key of the prefix that the file lacks, add {options}.")
    lines.append("To delete only these keys, use `del` before the import. To keep them, add --force.")
    raise refusal(*lines)


def _matches_nothing(plan: ImportPlan, wanted: Wanted) -> bool:
    """Whether none of the file's keys exists."""
    return plan.counts.get("create", 0) == len(wanted.values)
