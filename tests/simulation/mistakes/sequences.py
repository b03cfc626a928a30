"""Draws sequences of steps (site.py), runs them, and shortens those that fail."""

from __future__ import annotations

import random
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.simulation.mistakes.patches import simulated
from tests.simulation.mistakes.recovery import recover
from tests.simulation.mistakes.site import Site
from tests.simulation.world import World

MISTAKES = ("other-token", "no-token", "mistyped-list", "short-list", "long-list", "no-list", "other-state")
RESTORE_ODDS = {"new-token": 0.3, "no-token": 0.4, "bump": 0.3, "rolling": 0.3, "no-list": 0.1, "uneven": 0.1}


def draw(seed: int) -> str:
    """The steps of this seed, separated by semicolons."""
    return "; ".join(_steps(random.Random(f"mistakes {seed}")))


def _options(rng: random.Random, step: str, odds: dict[str, float]) -> str:
    return " ".join([step, *(option for option in odds if rng.random() < odds[option])])


def _steps(rng: random.Random) -> Iterator[str]:
    size = rng.choice((1, 1, 1, 2, 3, 3, 3))
    names = [f"n{number + 1}" for number in range(size)]
    plan = _options(rng, f"plan {size}", {"token": 0.6, "auto-join": 0.3, "initial-backup": 0.2})
    yield plan
    while rng.random() < (0.45 if size > 1 else 0.1):  # first starts that go wrong
        name = rng.choice(names)
        yield rng.choice((f"partition {name}", f"start {name}; wait 1; stop {name}", "start; wait 0.3", "heal"))
        yield f"mistake {name} {rng.choice(MISTAKES)}; start {name}; wait {rng.choice((1, 3))}"
    if rng.random() < 0.1:  # the same one everywhere, while no two members run together
        mistake = rng.choice((*MISTAKES, "other-state"))
        for name in names:
            yield f"stop; start {name}; wait 0.5"
            yield f"mistake {name} {mistake}; start {name}; wait {rng.choice((1, 11, 11))}"
        yield "correct"
    yield f"start; wait {4 if 'initial-backup' in plan else 2}"
    if rng.random() < 0.4:
        yield "update n1; wait 2"
    while len(names) < 3 and rng.random() < 0.8:
        yield _growth(rng, names)
    for _ in range(rng.randint(1, 3)):
        yield _incident(rng, names)
        yield f"wait {rng.choice((0.3, 2, 3))}"
        if rng.random() < 0.4:
            yield f"{_outage(rng, names)}; wait {rng.choice((1, 5))}"
        if rng.random() < 0.7:
            yield "heal; start; wait 1"


def _some(rng: random.Random, names: list[str]) -> str:
    return " ".join(sorted(rng.sample(names, rng.randint(1, len(names)))))


def _outage(rng: random.Random, names: list[str]) -> str:
    return f"{rng.choice(('pause', 'partition', 'partition', 'stop'))} {_some(rng, names)}"


def _growth(rng: random.Random, names: list[str]) -> str:
    name = f"n{len(names) + 1}"
    names.append(name)
    mistake = f"mistake {name} {rng.choice(MISTAKES)}; " if rng.random() < 0.2 else ""
    return f"add {name}; {mistake}start {name}; wait 2"


def _incident(rng: random.Random, names: list[str]) -> str:
    if len(names) < 4 and rng.random() < 0.1:
        return _growth(rng, names)
    name = rng.choice(["n1", *names])
    some = _some(rng, names)
    if rng.random() < 0.25:
        between = _incident(rng, names) if rng.random() < 0.3 else "wait 1"
        part = rng.choice(("directory", "wal", "rest"))
        # Only the first leader shows a member that it has other entries, within seconds (overwritten_entries.py).
        roll_back = f"roll-back; start {name}; wait 2; heal; start; wait 5"
        back = rng.choice((f"put-back {name} {part}; start {name}", roll_back))
        return f"copy {rng.choice((0, 1, 2))}; {between}; wait 1; {back}"
    mistake = f"mistake {name} {rng.choice(MISTAKES)}"
    weights = {
        f"wipe {name}; start {name}": 2,
        f"wipe {name}; start {name}; wait 2; partition {name}; wait 4": 3,
        f"wipe {some}; start": 2,
        f"wipe {name}; {mistake}; start {name}": 3,
        f"{mistake}; start {name}": 1,
        f"update {name}": 1,
        f"replace {rng.choice((0, 2, 4))}": 1,
        _options(rng, "restore", RESTORE_ODDS): 3,
        "correct": 1,
    }
    return rng.choices(list(weights), list(weights.values()))[0]


def run(steps: str, seed: int = 0, trace: Callable[[str], None] | None = None) -> World:
    """Take the steps, and recover. Raises Violation or a node's exception, with a note on how to repeat the run."""
    world = World(seed, trace)
    with tempfile.TemporaryDirectory() as root, simulated(world):
        site = Site(world, Path(root))
        try:
            for step in steps.split(";"):
                site.take(step.strip())
            recover(site)
        except Exception as error:
            error.add_note(f"python -m tests.simulation.mistakes {seed} --trace --steps '{steps}'")
            raise
        finally:
            site.stop()
    return world


def failure(steps: str, seed: int) -> str:
    """Why the run fails, with its kind before the first colon; "" if it passes."""
    try:
        run(steps, seed)
    except Exception as error:
        return f"{type(error).__name__} {error}"
    return ""


def shorten(steps: str, seed: int) -> str:
    """Leave out each step without which the run has the same kind of failure."""
    kind = failure(steps, seed).partition(":")[0]
    kept = steps.split(";")
    for index in reversed(range(1, len(kept))):
        fewer = kept[:index] + kept[index + 1 :]
        if failure(";".join(fewer), seed).partition(":")[0] == kind:
            kept = fewer
    return ";".join(kept)
