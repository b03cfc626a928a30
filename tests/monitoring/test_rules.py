"""The alerts and dashboards as files; tests/system/operations/test_health.py asks a running node for what they need."""

from __future__ import annotations

import re
import subprocess

import pytest

from kvorum._shared.overview import thresholds
from ops.panels.__main__ import FILES
from tests.monitoring.asked import DASHBOARDS, OPS, RULES, panels, rules
from tests.monitoring.promtool import PROMTOOL
from tests.timing import HANG_SECONDS

ALERTS = {rule["alert"]: rule for rule in rules() if "alert" in rule}


@pytest.mark.skipif(PROMTOOL is None, reason="this distribution has no promtool")
@pytest.mark.parametrize("name", ["rules_test.yml", pytest.param("rules_days_test.yml", marks=pytest.mark.soak)])
def test_the_rules_pass_their_unit_tests(name: str) -> None:
    assert PROMTOOL
    command = [PROMTOOL, "test", "rules", RULES.with_name(name)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=4 * HANG_SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_generated_files_are_current() -> None:
    assert {RULES.resolve(), OPS.resolve().parent / "docs/monitoring.md"} < FILES.keys()
    assert [path.name for path, text in FILES.items() if path.read_text() != text] == [], "run `make docs`"


def test_no_alert_has_a_threshold_of_its_own_and_the_manual_has_all() -> None:
    template, manual = ((OPS / "panels" / name).read_text() for name in ("rules_template.yml", "manual.py"))
    assert set(re.findall(r" [<>]=? (\d[\d.e]*)", template)) == {"0"}
    assert set(re.findall(r"\bt\.([A-Z_]+)", manual)) == {name for name in vars(thresholds) if name[0].isupper()}


def test_each_alert_has_a_unit_test_in_which_it_fires_and_one_in_which_it_does_not() -> None:
    text = RULES.with_name("rules_test.yml").read_text()
    quiet = set(re.findall(r"alertname: (\w+)\}", text))
    firing = set(re.findall(r"alertname: (\w+)\n +exp_alerts:", text))
    assert quiet == firing == set(ALERTS)


def test_each_alert_has_a_section_in_the_runbook_and_links_to_it() -> None:
    sections = re.findall(r"^### (Kvorum\w+)$", (OPS.parent / "docs/monitoring.md").read_text(), re.M)
    assert sections == list(ALERTS)
    for name, rule in ALERTS.items():
        assert rule["annotations"]["runbook_url"] == f"docs/monitoring.md#{name.lower()}"
        assert rule["labels"]["severity"] in ("critical", "warning")


def test_the_panels_of_a_dashboard_have_ids_and_places_of_their_own() -> None:
    assert len(DASHBOARDS) == 2
    for dashboard in DASHBOARDS:
        found = panels(dashboard)
        assert len({panel["id"] for panel in found}) == len(found)
        taken: set[tuple[int, int]] = set()
        for panel in found:
            place = panel["gridPos"]
            cells = {(place["x"] + x, place["y"] + y) for x in range(place["w"]) for y in range(place["h"])}
            assert not cells & taken
            assert max(x for x, _ in cells) < 24
            taken |= cells
