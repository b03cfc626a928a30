"""Everything that the newest release offered to programs is still there, and every addition is recorded.

After a deliberate addition, run `python -m tests.releases.record_interface` and update docs/reference/python.md.
"""

from __future__ import annotations

import re
import sys
import time

import pytest

import kvorum
from cluster.config.node import resolve
from cluster.config.sources import gather
from kvorum import aio, errors, recipes, results
from tests.releases import compatibility, listing, probing
from tests.releases.compatibility import (
    FOLDERS,
    LISTS,
    PRESENT,
    RELEASE,
    broken_python,
    made_private,
    recorded,
    satisfies,
)
from tests.system.harness.cluster import Cluster
from tests.timing import HANG_SECONDS

each_list = pytest.mark.parametrize("folder", FOLDERS)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("interface"), nodes=probing.NODES, shared=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def present(cluster):
    """The lists of the working tree."""
    tried = probing.candidates(listing.json_paths()).union(*(recorded(folder, "routes") for folder in FOLDERS))
    routes = probing.routes(cluster, tried)
    deadline = time.monotonic() + HANG_SECONDS
    while recorded(PRESENT, "metrics") - (metrics := probing.metrics(cluster)) and time.monotonic() < deadline:
        time.sleep(0.5)  # a process publishes some metrics only once a second
    return listing.lists() | {"routes": routes, "metrics": metrics}


def test_only_the_newest_release_has_lists() -> None:
    assert {path.parent.name for path in compatibility.HERE.glob("*/*.txt")} == set(FOLDERS)


def test_each_listed_change_concerns_the_newest_release() -> None:
    text = "".join(path.read_text() for path in compatibility.HERE.glob(f"{RELEASE}/*.txt"))
    assert [line for line in compatibility.LIFTED if line not in text.splitlines()] == []
    assert [start for start in compatibility.MOVED if start not in text] == []
    assert [pattern for pattern in compatibility.REMOVED if not re.search(pattern, text, re.MULTILINE)] == []


def test_a_removal_is_accepted_only_if_the_newest_changes_name_it(monkeypatch) -> None:
    line = "kvorumctl put --prev-kv"
    monkeypatch.setitem(compatibility.REMOVED, f"^{line}$", "`put --prev-kv`")
    assert line in recorded(RELEASE, "commands")
    monkeypatch.setattr(compatibility, "newest_changes", lambda: "Omit `put --prev-kv`.")
    assert line not in recorded(RELEASE, "commands")


@each_list
def test_python_names_and_signatures_still_work(folder) -> None:
    assert broken_python(recorded(folder, "python")) == []


def test_public_name_stays_in_all(monkeypatch) -> None:
    assert made_private() == []
    monkeypatch.setattr(errors, "__all__", [name for name in errors.__all__ if name != "NoLeader"])
    assert made_private() == ["kvorum.errors:NoLeader"]


@each_list
@pytest.mark.parametrize("name", ["commands", "protocol", "routes", "metrics"])
def test_nothing_recorded_is_missing(present, folder, name) -> None:
    assert sorted(recorded(folder, name) - present[name]) == []


@each_list
def test_nothing_of_the_playbook_is_missing(folder) -> None:
    assert "variable kvorum_settings" in recorded(folder, "playbook")
    assert sorted(recorded(folder, "playbook") - listing.playbook()) == []


@pytest.mark.parametrize("name", LISTS)
def test_every_addition_is_recorded(present, name) -> None:
    assert sorted(present[name] - recorded(PRESENT, name)) == []


@each_list
def test_variables_and_keys_of_the_file_set_their_settings(folder, tmp_path) -> None:
    lines = [line.split(maxsplit=3) for line in sorted(recorded(folder, "commands"))]
    variables = {words[1]: words[3] for words in lines if words[0] == "variable"}
    assert gather({}, variables, pytest.fail) == {name: name for name in variables.values()}
    file = tmp_path / "defaults.toml"
    defaults = {words[1]: words[3] for words in lines if words[0] == "key"}
    unset = {name for name, text in defaults.items() if text == "''"}  # a file may only omit them
    file.write_text("".join(f"{name} = {text}\n" for name, text in defaults.items() if name not in unset))
    values = gather({"config-file": str(file)}, {}, pytest.fail)
    assert set(values) == set(variables.values()) - unset
    caches = {"cache_bytes": 16 << 20, "value_cache_bytes": 128 << 20} if "cache-bytes" in values else {}
    fixed = resolve({})._replace(movable_ports=(), **caches)
    assert resolve(values) == fixed, "a port that the file names does not move, and its caches do not shrink"


@pytest.mark.parametrize(
    ("parameters", "compatible"),
    [
        ("(a, b=1, c=2, *, k=None, more=0)", True),
        ("(a=0, b=1, *, k=None)", True),
        ("(a, b=1, k=None)", True),
        ("(a, b=1, *, k=None, required)", False),
        ("(a, c=2, b=1, *, k=None)", False),
        ("(a, *, b=1, k=None)", False),
        ("(a, /, b=1, *, k=None)", False),
        ("(x, b=1, *, k=None)", False),
        ("(a, b=2, *, k=None)", False),
        ("(a, b, *, k=None)", False),
        ("(a, b=1)", False),
        ("(a, b=1, *, k=None) async", False),
        ("", False),
    ],
)
def test_signature_is_compatible_only_if_all_old_calls_mean_the_same(parameters, compatible) -> None:
    assert satisfies(f"m:f{parameters}", "m:f(a, b=1, *, k=None)") is compatible


def test_a_kind_may_only_be_refined() -> None:
    kinds = ("", " property", "()", "() async", "() coroutine", "() generator", "() async generator")
    allowed = {(old, new) for old in kinds for new in kinds if old != new and satisfies(f"m:f{new}", f"m:f{old}")}
    assert allowed == {("", " property"), ("() async", "() coroutine")}


@pytest.mark.parametrize(
    ("mutate", "line"),
    [
        (lambda patch: patch.delattr(results.WatchResponse, "after"), "kvorum.results:WatchResponse.after(revision)"),
        (lambda patch: patch.delattr(kvorum.Client, "transactions"), "kvorum:Client.transactions"),
        (lambda patch: patch.setattr(kvorum.Client.drive, "__defaults__", (1.0,)), "kvorum:Client.drive(timeout=0.0)"),
        (lambda patch: patch.setattr(kvorum.Client, "close", lambda self, now: None), "kvorum:Client.close()"),
        (lambda patch: patch.setattr(errors, "NoLeader", errors.TimedOut), "kvorum.errors:NoLeader is a Unavailable"),
        (lambda patch: patch.setitem(sys.modules, "kvorum.keys", None), "kvorum.keys:Curve.secret"),
        (lambda patch: patch.setattr(aio.Client, "close", lambda self: None), "kvorum.aio:Client.close() coroutine"),
        (lambda patch: patch.setattr(kvorum.Client, "close", lambda self: (yield)), "kvorum:Client.close()"),
        (lambda patch: patch.setattr(recipes.Lock, "held", None), "kvorum.recipes:Lock.held property"),
    ],
    ids=[
        "method",
        "attribute",
        "default",
        "required parameter",
        "base class",
        "module",
        "coroutine",
        "generator",
        "property",
    ],
)
def test_mutant_is_found(monkeypatch, mutate, line) -> None:
    assert line in recorded(RELEASE, "python")
    assert broken_python([line]) == []
    mutate(monkeypatch)
    assert broken_python([line]) == [line]
