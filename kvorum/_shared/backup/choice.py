"""Decides which history of an archive a target means, or asks the user to choose. Also describes the histories.

    the newest state   the newest history, unless others were written beside it (conflicts.py)
    a revision         the only history that has it
    a time             the only history that has it, unless that one was begun beside a running cluster

A *target* is the state that the user wants to read. A *history* is the life of one cluster between two restores, and
its *generation* is its number in the archive. Two histories *conflict* if they were written at the same time, as by
production and a restore drill. The *catalogue* lists the archive's chains: each is a snapshot and the changes that
follow it without a gap. An *excerpt* is a catalogue of only the chains near the target.

A history that would have the target without its damage counts too, so that damage never redirects a restore. The
history of a running cluster (Target.live) wins, and those that were begun after it are ignored.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import NamedTuple

from kvorum._shared.backup import timeline
from kvorum._shared.backup.archive import Archive, Catalogue, DamagedPiece
from kvorum._shared.backup.conflicts import AGREEMENT_SECONDS
from kvorum._shared.backup.excerpt import Undecided
from kvorum._shared.backup.layout import MARKER, History, Point
from kvorum._shared.backup.targets import (
    Ambiguous,
    Broken,
    ExactPoint,
    Outside,
    Target,
    Uncertain,
    history_text,
    show_time,
)

LISTED_MAX = 10
_ID_DIGITS_MIN = 8
_GIVE_REVISION = "Give a revision instead of the time."
"""The advice for an uncertain time. It names no flag, because restore, undo and diff have different ones."""


class Choice(NamedTuple):
    history: History
    target: Target
    """The target. If it is a time, the revision and the log index of that time are filled in."""


def make(archive: Archive, catalogue: Catalogue, target: Target, warn: Callable[[str], None]) -> Choice:
    """Choose the history that `target` means, by the rules in the module's docstring, and resolve a time to a revision.

    `warn` gets a message if the choice may surprise the user, such as a history from before a restore.

    Raises Outside, Broken, and the errors of the archive's store and of decryption. If the catalogue is an excerpt, it
    also raises Undecided, and no error is final: the whole catalogue may still have the target.
    """
    # Narrow the histories to those that --history and a running cluster allow, and then to the `candidates` that have
    # the target.
    allowed = [history for history in catalogue.histories if target.allows(history)]
    live = None
    if target.live and target.generation is None:
        live = max((each for each in allowed if each.id == int.from_bytes(target.live, "big")), default=None)
        allowed = [each for each in allowed if live is None or each == live or each.generation < live.generation]
    is_newest = target.revision is None and target.time is None
    places: dict[History, timeline.Found | DamagedPiece] = {}
    if target.revision is not None:
        candidates = [each for each in allowed if _may_have(catalogue, each, target.revision)]
    elif target.time is not None:
        places = {each: found for each in allowed if (found := _locate(archive, catalogue, each, target.time))}
        candidates = list(places)
    else:
        newest = rivals(catalogue, allowed[-1]) if allowed else []
        candidates = [each for each in allowed if each in newest]
    if not candidates:
        # Any damage may hide the target, except that of archive.json, which has no data.
        if not allowed or all(damage.name == MARKER for damage in catalogue.damage):
            raise outside(archive, catalogue, target)
        raise broken(catalogue, target, [], None, ranges(catalogue))

    # The running cluster's history wins. Any other must be the only candidate.
    history = live if live is not None and live in candidates else candidates[-1]
    if history != live:
        if len(candidates) > 1:
            raise _ambiguous(catalogue, target, candidates)
        if target.generation is None and not is_newest:
            beside = rivals(catalogue, history)
            # A history that was begun beside another may be a drill, so a time alone does not choose it.
            if places and any(conflict.newer == history for conflict in catalogue.conflicts):
                raise _ambiguous(catalogue, target, beside)
            if len(beside) > 1:
                warn(f"{target} is taken from history {name(catalogue, history)}; another was written beside it")
            elif history.generation < catalogue.generation:
                warn(f"{target} is from before the cluster was restored or replaced (history {history.generation})")
    return Choice(history, _placed(catalogue, history, target, places[history], warn) if places else target)


def rivals(catalogue: Catalogue, history: History) -> list[History]:
    """The history itself, and all histories that conflict with it directly or indirectly. Oldest first."""
    # Histories of the same generation always conflict. Then follow the conflicts until they lead to no new history.
    found = {each for each in catalogue.histories if each.generation == history.generation}
    while more := {each for conflict in catalogue.conflicts if found & set(conflict) for each in conflict} - found:
        found |= more
    return sorted(found)


def _is_lost(catalogue: Catalogue, history: History) -> bool:
    """Whether the history has no usable snapshot, although it is the newest history or conflicts with the newest."""
    return not catalogue.chains_of(history) and history in rivals(catalogue, catalogue.histories[-1])


def _may_have(catalogue: Catalogue, history: History, revision: int) -> bool:
    """Whether the history has this revision, or would have it without its damage."""
    if revision > catalogue.reach[history]:
        return False
    earlier = [chain for chain in catalogue.chains_of(history) if chain.snapshot.point.revision <= revision]
    if _is_lost(catalogue, history) or any(revision <= chain.end.revision or chain.broken for chain in earlier):
        return True
    if earlier and catalogue.is_excerpt:
        raise Undecided(f"an earlier chain may lead to revision {revision}")
    return False


def _locate(
    archive: Archive, catalogue: Catalogue, history: History, moment: float
) -> timeline.Found | DamagedPiece | None:
    """Find the revision of the Unix time `moment` in this history.

    Returns the damage instead if that hides the answer, and None if the history does not cover that time. Raises
    Undecided if the catalogue is an excerpt, and the answer needs the whole one.
    """
    try:
        found = timeline.locate(archive, catalogue.chains_of(history), moment)
    except DamagedPiece as damage:
        return damage
    if not isinstance(found, timeline.Beyond):
        # An excerpt is not trusted if other recorded times contradict the result, or if the time is in the future.
        if found and catalogue.is_excerpt and (found.overruled or moment > time.time() + AGREEMENT_SECONDS):
            raise Undecided("a clock was wrong")
        return found
    if catalogue.is_excerpt and found.chain.end != catalogue.chains_of(history)[-1].end:
        raise Undecided("a later segment may have the time")
    # The time is after a chain's end. Damage at that end may hide it, unless a later history that does not conflict
    # with this one had begun by then.
    is_replaced = any(
        chain.snapshot.history not in rivals(catalogue, history) and chain.snapshot.point.time <= moment
        for chain in catalogue.chains
        if chain.generation > history.generation
    )
    return None if is_replaced else found.chain.broken


def _placed(
    catalogue: Catalogue,
    history: History,
    target: Target,
    found: timeline.Found | DamagedPiece,
    warn: Callable[[str], None],
) -> Target:
    """Return `target`, which is a time, with the revision and log index that `found` gives for that time.

    Raises Broken if `found` is damage, and Uncertain if a wrong clock leaves the revision open.
    """
    assert target.time is not None
    if isinstance(found, DamagedPiece):
        raise broken(catalogue, target, [str(found)], found.last_good and (history, found.last_good))
    if found.place is None:
        first = f"revision {found.first.revision}" if found.first else "before the first snapshot"
        last = f"revision {found.last.revision}" if found.last else "after the last change"
        raise Uncertain(
            f"{target} is uncertain, because a clock was wrong: the times of history {name(catalogue, history)} put "
            f"it somewhere from {first} to {last}. {_GIVE_REVISION}{ranges(catalogue)}"
        )
    # A time in this machine's future is uncertain, unless the whole history lies in that future.
    latest = time.time() + AGREEMENT_SECONDS
    if target.time > latest >= catalogue.chains_of(history)[0].snapshot.point.time:
        raise Uncertain(
            f"{target} is in the future, so the clock of the cluster or of this machine is wrong. By the cluster's, it "
            f"is at revision {found.place.revision}. {_GIVE_REVISION}{ranges(catalogue)}"
        )
    if found.overruled:
        warn(f"a clock was wrong at other revisions, whose times were ignored: {target} can be less exact")
    return target._replace(revision=found.place.revision, log_index=found.place.log_index)


# ---- texts


def id_prefix(catalogue: Catalogue, history: History) -> str:
    """The leading digits of the history's ID that tell it from others of its generation, or "" if there are no others.
    Two agents that begin at once can choose the same generation."""
    own = f"{history.id:032x}"
    twins = [each for each in catalogue.histories if each.generation == history.generation and each != history]
    # The number of leading hexadecimal digits that each of the other IDs has in common with this one.
    shared = [(128 - (history.id ^ twin.id).bit_length()) // 4 for twin in twins]
    return own[: max(_ID_DIGITS_MIN, max(shared) + 1)] if shared else ""


def name(catalogue: Catalogue, history: History) -> str:
    """The history's name, as the flag --history takes it."""
    return history_text(history.generation, id_prefix(catalogue, history))


def exact(catalogue: Catalogue, history: History, revision: int) -> ExactPoint:
    return ExactPoint(history.generation, revision, None, id_prefix(catalogue, history))


def is_contested(catalogue: Catalogue) -> bool:
    """Whether a restore of the newest state needs --history."""
    return len(rivals(catalogue, catalogue.histories[-1])) > 1


def conflict_texts(catalogue: Catalogue) -> list[str]:
    """A message for the user about each group of conflicting histories, with the --history flags to choose from."""
    groups = sorted({tuple(rivals(catalogue, conflict.older)) for conflict in catalogue.conflicts})
    return [
        f"the histories {' and '.join(name(catalogue, each) for each in group)} overlap in time, as after a restore "
        f"drill whose agent used this archive. Until one expires, a restore that can mean either needs a choice:"
        f"{_options(catalogue, group)}"
        for group in groups
    ]


def _ambiguous(catalogue: Catalogue, target: Target, histories: list[History]) -> Ambiguous:
    reason = "several histories have it" if target.revision is not None else "histories overlap in time"
    return Ambiguous(f"{target} is ambiguous: {reason}. Choose one:{_options(catalogue, histories)}")


def _options(catalogue: Catalogue, histories: Iterable[History]) -> str:
    text = ""
    for history in histories:
        text += f"\n  --history {name(catalogue, history)}: "
        if chains := catalogue.chains_of(history):
            text += f"cluster {chains[-1].snapshot.cluster_id:x}, {_span(chains[0].snapshot.point, chains[-1].end)}"
        else:
            text += f"up to revision {catalogue.reach[history]}, without a usable snapshot"
    return text


def outside(archive: Archive, catalogue: Catalogue, target: Target) -> Outside:
    missing = str(target)
    if target.generation is not None and not any(map(target.allows, catalogue.histories)):
        missing = f"history {history_text(target.generation, target.id_prefix)}"
    return Outside(f"{archive.location} does not have {missing}.{ranges(catalogue)}")


def broken(
    catalogue: Catalogue,
    target: Target,
    faults: list[str],
    last_good: tuple[History, Point] | None,
    available: str = "",
) -> Broken:
    """Build the error for a target that damage makes unreadable. Its text lists `faults` and the catalogue's damage,
    then `available` (from ranges()), and then the last good point."""
    listed = list(dict.fromkeys([*faults, *map(str, catalogue.damage)]))[:LISTED_MAX]
    text = f"cannot read {target}: {'; '.join(listed)}.{available}\n"
    if last_good is None:
        return Broken(f"{text}There is no earlier good point." if faults or not catalogue.chains else text.rstrip())
    history, point = last_good
    text += f"The last good point is revision {point.revision} of {show_time(point.time)}."
    return Broken(text, exact(catalogue, history, point.revision))


def ranges(catalogue: Catalogue) -> str:
    """A text with a line for each range of restorable points, oldest first."""
    text = ""
    for history in catalogue.histories:
        spans: list[tuple[Point, Point]] = []
        for chain in timeline.unbroken(catalogue.chains_of(history)):
            start = chain.snapshot.point
            # Merge a range with the previous one if they overlap both in revisions and in time.
            if spans and start.revision <= spans[-1][1].revision and start.time <= spans[-1][1].time:
                start = spans.pop()[0]
            spans.append((start, chain.end))
        text += "".join(f"\nAvailable: {_span(*span)} (history {name(catalogue, history)})" for span in spans)
    return text


def _span(start: Point, end: Point) -> str:
    return f"revisions {start.revision} to {end.revision}, {show_time(start.time)} to {show_time(end.time)}"
