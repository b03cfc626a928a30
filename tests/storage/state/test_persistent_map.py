"""The persistent map, against a dict."""

from __future__ import annotations

import random

import pytest

from storage.state import persistent_map
from storage.state.persistent_map import PersistentMap


@pytest.mark.parametrize(("seed", "names", "collide"), [(1, 10, False), (2, 60, False), (3, 900, False), (4, 60, True)])
def test_every_version_equals_its_dict(seed: int, names: int, collide: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if collide:
        monkeypatch.setattr(persistent_map, "_hash", lambda name: 7)
    rng = random.Random(seed)
    first = {str(number): object() for number in range(0, names, 4)}
    versions = [(PersistentMap(first), first)]
    for _ in range(100):
        current, model = versions[-1]
        changes = {str(rng.randrange(names)): rng.choice([object(), object(), None]) for _ in range(rng.randrange(9))}
        model = {name: value for name, value in (model | changes).items() if value is not None}
        versions.append((current.updated(changes), model))
    for current, model in versions:
        assert (list(current.items()), len(current)) == (sorted(model.items()), len(model))
        assert "absent" not in current
        other, other_model = rng.choice(versions)
        changed = sorted(name for name in model | other_model if model.get(name) is not other_model.get(name))
        assert current.changed_since(other) == changed
