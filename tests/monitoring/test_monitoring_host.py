"""The files for a monitoring host (cluster/deploy/monitoring.py)."""

import json
import re
import subprocess
import time
from dataclasses import replace

import pytest
import yaml

from cluster.certificates import issuing
from cluster.deploy import monitoring
from cluster.deploy.monitoring import Monitored, MonitoringError, MonitoringHost
from cluster.deploy.monitoring_files import shipped
from tests.monitoring.asked import DASHBOARDS, RULES
from tests.monitoring.promtool import PROMTOOL

CA = issuing.make_ca("clients", time.time())
CLIENT = issuing.issue(CA, "prometheus", now=time.time())
MEMBERS = {"n1": "10.0.0.1:2379", "n2": "[fd00::2]:2379"}
CLUSTER = Monitored(
    "kvorum", MEMBERS, {"n1": "10.0.0.1:2390"}, CA.certificate, CLIENT.certificate, CLIENT.key, *shipped()
)
DEBIAN = """# Sample
global:
  scrape_interval: 15s # often
rule_files:
  # - "first_rules.yml"

scrape_configs:
  # itself
  - job_name: 'prometheus'
    static_configs:
      - targets: ['localhost:9090']
        labels: {paged: no, rack: 010}
"""


def made(text, cluster=CLUSTER, grafana=False):
    return {one.path: one for one in monitoring.files(cluster, MonitoringHost(text, grafana)).files}


def settings(text, cluster=CLUSTER):
    return made(text, cluster)[monitoring.READS].content.decode()


@pytest.mark.parametrize(
    "text",
    [
        *("", "# nothing", DEBIAN, DEBIAN.replace("\n", "\r\n"), "\ufeff" + DEBIAN, "---\nglobal: {}", "{}"),
        *("rule_files: [a.yml]\nscrape_configs: []\n", "scrape_configs:\n- job_name: a\nrule_files: # none\n"),
        *("  global: {}\n  rule_files:\n", json.dumps({"scrape_configs": [{"job_name": "a"}]}, indent=1)),
    ],
)
def test_an_operators_settings_are_kept_and_a_second_run_changes_nothing(text):
    after = settings(text)
    rest = iter(after)
    assert all(character in rest for character in text), "text is only inserted"
    old, new = yaml.safe_load(text) or {}, yaml.safe_load(after)
    assert new.pop("rule_files") == ["/etc/prometheus/kvorum/rules.yml", *(old.pop("rule_files", None) or [])]
    members, agents, *others = new.pop("scrape_configs")
    assert others == old.pop("scrape_configs", [])
    assert new == old
    assert "kvorum" in members["job_name"]
    assert "kvorum" not in agents["job_name"]
    assert settings(after) == after


@pytest.mark.parametrize("text", ["a: [password", "- a", "scrape_configs: 3", "a: &x [b]\nrule_files: *x\n"])
def test_settings_that_cannot_be_edited_are_refused_without_quoting_them(text):
    with pytest.raises(MonitoringError, match=r"prometheus\.yml") as refused:
        settings(text)
    assert "password" not in str(refused.value)


def test_a_job_follows_its_cluster_to_tls_and_another_cluster_gets_its_own():
    plain = settings(DEBIAN, replace(CLUSTER, ca=b""))
    assert "https" not in plain
    assert settings(plain) == settings(DEBIAN)
    both = yaml.safe_load(settings(settings(DEBIAN), replace(CLUSTER, name="other")))
    assert (len(both["scrape_configs"]), len(both["rule_files"])) == (5, 1)


def test_grafana_is_provisioned_but_restarted_only_if_it_is_there():
    assert made(None).keys() == made(None, grafana=True).keys()
    assert {f"{monitoring.DASHBOARDS}/{path.name}" for path in DASHBOARDS} <= made(None).keys()
    assert monitoring.GRAFANA not in {one.service for one in made(None).values()}
    assert monitoring.GRAFANA in {one.service for one in made(None, grafana=True).values()}


def test_aggregations_over_members_drop_the_label_member():
    for path in (RULES, *DASHBOARDS):
        clauses = re.findall(r"(?:without|ignoring) \(([^)]*\binstance\b[^)]*)\)", path.read_text())
        assert [labels for labels in clauses if "member" not in labels] == []


@pytest.mark.skipif(PROMTOOL is None, reason="this distribution has no promtool")
def test_prometheus_accepts_the_files(tmp_path):
    for path, one in made(DEBIAN).items():
        assert one.secret == (one.mode == 0o640)
        assert one.secret or CLIENT.key not in one.content
        (tmp_path / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path[1:]).write_bytes(one.content.replace(b'"/etc/', f'"{tmp_path}/etc/'.encode()))
    command = [PROMTOOL, *monitoring.CHECK[1:-1], f"{tmp_path}{monitoring.READS}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, "WARNING" in done.stdout) == (0, False), done.stdout + done.stderr
