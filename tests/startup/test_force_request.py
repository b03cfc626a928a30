"""The Helm chart's `forceNewCluster` acts once. tests/system/members/test_force_request.py has real members."""

import pytest

from cluster.config.node import resolve
from cluster.datadir import files
from cluster.runtime import last_quorum
from cluster.startup import force_request


@pytest.fixture
def config(tmp_path):
    (tmp_path / files.ADMITTED).touch()
    return resolve({"name": "db-1", "data-dir": str(tmp_path)})


def start(config, request, *, crashes=False):
    """Whether this start forces a new cluster."""
    environment = {force_request.VARIABLE: request}
    config = force_request.apply(config, environment)
    if not crashes:
        force_request.record(config, environment)
    return config.force_new_cluster


@pytest.mark.parametrize(
    ("requests", "forces"),
    [
        (["", "db-10 7", "db-0 7"], [False, False, False]),
        (["db-1 7", "db-1 7", "db-1 7"], [True, False, False]),
        (["db-1 7", "db-1 9", "db-1 9"], [True, True, False]),
        (["db-1 0", "db-1 0", "", "db-1 0"], [True, False, False, True]),
        (["db-1 7", "db-1 0", "db-1 7"], [True, False, False]),  # a release that has lost its ConfigMap
    ],
    ids=str,
)
def test_each_request_forces_one_start(config, requests, forces):
    assert [start(config, request) for request in requests] == forces


def test_an_interrupted_start_is_repeated(config):
    assert [start(config, "db-1 7", crashes=True), start(config, "db-1 7")] == [True, True]


@pytest.mark.parametrize("left", ["db-1 7", "db-1 0"])
def test_a_request_does_not_pass_to_a_new_volume(config, tmp_path, left):
    (tmp_path / files.ADMITTED).unlink()
    assert not start(config, left)
    (tmp_path / files.ADMITTED).touch()
    assert [start(config, left), start(config, "db-1 9")] == [False, True]


def test_a_request_lapses_when_the_member_has_a_leader(config):
    last_quorum.write(config.data_dir, last_quorum.LastQuorum(8000, frozenset({1, 2}), {2: "tcp://db-2:2380"}))
    assert [start(config, "db-1 7"), start(config, "db-1 9")] == [False, True]


def test_the_warning_shows_a_clock_that_is_behind(config, monkeypatch):
    monkeypatch.setattr(force_request.log, "warn", (warnings := []).append)
    last_quorum.write(config.data_dir, last_quorum.LastQuorum(8000, frozenset({1, 2}), {2: "tcp://db-2:2380"}))
    assert not start(config, "db-1 7")
    assert "at 1970-01-01T00:00:07Z by the clock of Helm's machine" in warnings[0]
