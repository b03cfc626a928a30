"""The goals of the section `noisy`, and how it continues after a scenario that goes wrong."""

from contextlib import contextmanager
from dataclasses import replace

import pytest

from ops.bench import noisy, page, runs
from ops.bench.systems import BOTH

GOOD = noisy.Outcome(100, "put", 0, 0, 0, 400, 10, served_seconds=1)


def tables(name, etcd, kvorum):
    """All outcomes are GOOD, except for these fields of one scenario."""
    outcomes = {(s, each.name): GOOD for s in BOTH for each in noisy.SCENARIOS if s == "kvorum" or not each.native}
    outcomes["etcd", name.removesuffix("-native")] = replace(GOOD, **etcd)
    outcomes["kvorum", name] = replace(GOOD, **kvorum)
    return noisy.tables(outcomes)


@pytest.mark.parametrize(
    ("name", "etcd", "kvorum", "missed"),
    [
        ("lists", {"p99_ms": 20, "failed_calls": 1, "memory_mb": 900}, {}, []),
        ("lists", {"p99_ms": 150}, {"p99_ms": 101}, ["32 lists"]),
        ("lists-native", {"p99_ms": 600}, {"p99_ms": 300}, []),
        ("lists-native", {"p99_ms": 600}, {"p99_ms": 301}, ["32 lists, native client"]),
        ("lists-native", {}, {"failed_calls": 1}, ["all scenarios: failed calls"]),
        ("logins", {}, {"lost_leases": 1}, ["all scenarios: lost leases"]),
        ("logins", {}, {"elections": 1}, ["all scenarios: leader changes"]),
        ("logins", {"memory_mb": 900}, {"memory_mb": 901}, ["64 logins"]),
        ("resume", {}, {"served_seconds": 1.1}, ["5,000 watchers resume: until all are served"]),
        ("burst", {}, {"served_seconds": None}, ["5,000 watchers get bursts: until all are served"]),
    ],
)
def test_goals(name, etcd, kvorum, missed):
    assert [row.title for table in tables(name, etcd, kvorum) for row in table.rows if row.missed] == missed


def test_only_scenarios_with_failures_are_listed():
    table = tables("logins", {"failed_calls": 7}, {})[1]
    assert page.render(table.name, [runs.summarize(table)]).splitlines()[4:] == [
        "| all scenarios: failed calls | 7 | 0 | 0 |",
        "| 64 logins: failed calls | 7 | 0 | 0 |",
        "| all scenarios: lost leases | 0 | 0 | |",
        "| all scenarios: leader changes | 0 | 0 | |",
    ]


def test_a_cluster_is_shared_until_a_scenario_spoils_it(tmp_path, monkeypatch):
    steps = []

    @contextmanager
    def filled(system, under):
        steps.append("start")
        yield system
        steps.append("stop")

    def measure(scenario, cluster, seconds):
        steps.append(scenario.name)
        if scenario.name == "broken":
            raise RuntimeError("a member has ended")
        return GOOD

    monkeypatch.setattr(noisy, "_filled", filled)
    monkeypatch.setattr(noisy, "measure", measure)
    monkeypatch.setattr(noisy, "_at_rest", lambda _: steps[-1] != "busy")
    names = "first", "busy", "broken", "spoiling", "last"
    scenarios = [noisy.Scenario(name, "", "", spoils=name == "spoiling") for name in names]
    with pytest.raises(RuntimeError, match=r"not measured: broken on kvorum$"):
        noisy.measure_all(scenarios, ["kvorum"], 1, tmp_path)
    assert " ".join(steps) == "start first busy stop start broken stop start spoiling stop start last stop"
