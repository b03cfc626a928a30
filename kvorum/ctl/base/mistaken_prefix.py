"""Refuses a plan of import or undo that suggests a mistaken prefix. --force omits the check.

It runs before the plan is shown, also in a dry run, which therefore predicts the real one.
"""

from __future__ import annotations

from kvorum.ctl.base import advice
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.key_selection import prefix_words
from kvorum.ctl.base.plans import key_count
from kvorum.undo import Plan
from kvorum.undo.results import name
from kvorum.undo.selection import Selection


def refuse_neighbours(plan: Plan, keys: Selection, *, further_step: str = "") -> None:
    """Raise Failure if a prefix such as prod makes the plan write keys outside prod/, such as products/1.

    `further_step` continues the sentence that tells the user to add the slash.
    """
    neighbours = keys.neighbours(plan._unwritten_keys())
    first = next(neighbours, None)
    if first is None:
        return
    count = 1 + sum(1 for _ in neighbours)
    folder = keys.key + b"/"
    option = " ".join(map(advice.quoted, prefix_words(folder)))
    raise refusal(
        f"the prefix {name(keys.key)} does not end with a separator, so the plan would change {key_count(count)} "
        f"outside {name(folder)}, such as {name(first)}.",
        f"End the prefix with its separator, as in {option}{further_step}.",
        "To change those keys too, add --force.",
    )


def refusal(*lines: str) -> Failure:
    """The error for a plan that a check has refused."""
    return Failure(Exit.BAD_ARGS, "nothing was changed: " + "\n".join(lines))
