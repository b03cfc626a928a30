"""The files of a monitoring host: Debian's Prometheus, and the provisioning of a Grafana. Pure.

prometheus.yml belongs to the operator. It gains one line for the rules and one for each job, and keeps everything else,
with its comments. What changes later, the targets and the certificates, is in files of its own that those lines name.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import yaml

INSTALLER = "apt-get"
PACKAGES = ("prometheus",)
READS = "/etc/prometheus/prometheus.yml"
CHECK = ("promtool", "check", "config", READS)
PROMETHEUS = "prometheus"
"""The name of Prometheus's systemd service."""
GRAFANA = "grafana-server"
"""The name of Grafana's systemd service."""
DIRECTORY = "/etc/prometheus/kvorum"
DASHBOARDS = "/var/lib/grafana/dashboards/kvorum"

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")


class MonitoringError(ValueError):
    """The host cannot be set up; the text says why."""


@dataclass(frozen=True)
class Monitored:
    """The cluster to monitor.

    Attributes:
      members, backup_agents: by name, the HOST:PORT at which each serves its metrics.
      ca: the CA bundle for the members' certificates. If it is empty, they are scraped without TLS.
      certificate, key: Prometheus's client certificate, which must name no hosts, and its key.
      rules, dashboards: the text of the alert rules, and of the dashboards by file name.
    """

    name: str
    members: Mapping[str, str]
    backup_agents: Mapping[str, str]
    ca: bytes
    certificate: bytes
    key: bytes = field(repr=False)
    rules: str = field(repr=False)
    dashboards: Mapping[str, str] = field(repr=False)


@dataclass(frozen=True)
class MonitoringHost:
    """The present state of a monitoring host: the text of prometheus.yml, or None if that is missing, and whether
    Grafana's service is installed."""

    prometheus_yml: str | None
    grafana: bool


@dataclass(frozen=True)
class File:
    """A file for the monitoring host. Its directories need mode 0755. `service` must be reloaded or restarted if the
    file changes; "" for none."""

    path: str
    content: bytes = field(repr=False)
    mode: int = 0o644
    owner: str = "root"
    group: str = "root"
    service: str = PROMETHEUS
    secret: bool = False


@dataclass(frozen=True)
class Setup:
    """The files for a monitoring host, in the order of writing. No file refers to a later one, so an interruption
    leaves a valid configuration."""

    files: tuple[File, ...]


def files(cluster: Monitored, host: MonitoringHost) -> Setup:
    """The files that Prometheus and Grafana need in order to monitor `cluster`. Raises MonitoringError."""
    if not _NAME.fullmatch(cluster.name):
        raise MonitoringError(f"the cluster's name {cluster.name!r} may have only letters, digits, '.', '_' and '-'")
    grafana_service = GRAFANA if host.grafana else ""
    return Setup((*_prometheus(cluster, host.prometheus_yml or ""), *_grafana(cluster, grafana_service)))


def _prometheus(cluster: Monitored, settings: str) -> list[File]:
    """Prometheus's files: the rules, the lists of targets, the TLS files, and last prometheus.yml. That is its present
    text `settings`, with the rule file and the scrape jobs added."""
    # kvorum's rules and dashboards treat each job with "kvorum" in its name as a job of members, and etcd's do so
    # with "etcd". So the members' job has both words, and the backup agents' job must have neither.
    job = f"kvorum-etcd-{cluster.name}"
    backup_job = "continuous-backup-" + cluster.name.replace("kvorum", "Kvorum").replace("etcd", "Etcd")
    own = f"{DIRECTORY}/clusters/{cluster.name}"
    rules = f"{DIRECTORY}/rules.yml"
    members = [{"targets": [address], "labels": {"member": name}} for name, address in sorted(cluster.members.items())]
    agents = [
        {"targets": [address], "labels": {"cluster_job": job}} for address in sorted(cluster.backup_agents.values())
    ]
    found = [File(rules, cluster.rules.encode()), _json(f"{own}/members.json", members)]
    found.append(_json(f"{own}/backup-agents.json", agents))

    plain = _job(job, f"{own}/members.json")
    tls = {"ca_file": f"{own}/ca.pem", "cert_file": f"{own}/client.pem", "key_file": f"{own}/client.key"}
    with_ca = plain | {"scheme": "https", "tls_config": {"ca_file": tls["ca_file"]}}
    mutual = with_ca | {"tls_config": tls}
    wanted = plain
    if cluster.ca:
        wanted = with_ca
        found.append(File(tls["ca_file"], cluster.ca))
    if cluster.ca and cluster.certificate:
        wanted = mutual
        found.append(File(tls["key_file"], cluster.key, 0o640, group="prometheus", secret=True))
        found.append(File(tls["cert_file"], cluster.certificate))

    # If an earlier run has inserted the job with other TLS settings, update it in place.
    for earlier in (plain, with_ca, mutual):
        settings = settings.replace(json.dumps(earlier), json.dumps(wanted))
    settings = _with_item(settings, "rule_files", rules)
    settings = _with_item(settings, "scrape_configs", _job(backup_job, f"{own}/backup-agents.json"))
    settings = _with_item(settings, "scrape_configs", wanted)
    # An operator's file may hold passwords, so other users get no access to it.
    return [*found, File(READS, settings.encode(), 0o640, group="prometheus", secret=True)]


def _job(name: str, targets: str) -> dict[str, object]:
    """A scrape job that reads its targets from a file. It has its own interval, because the rules need several samples
    in two minutes, whatever the global interval is."""
    return {"job_name": name, "scrape_interval": "15s", "file_sd_configs": [{"files": [targets]}]}


def _with_item(text: str, key: str, item: str | dict[str, object]) -> str:
    """The YAML `text` with `item` inserted first in the list `key`. It is unchanged if the list already has the item,
    or a scrape job of the same name. Raises MonitoringError if the text cannot be edited safely."""
    before = _parsed(text)
    items = before.get(key) or []
    if not isinstance(items, list):
        raise MonitoringError(f"{READS}: {key} is not a list")
    names = [existing.get("job_name") if isinstance(existing, dict) else existing for existing in items]
    if (item["job_name"] if isinstance(item, dict) else item) in names:
        return text
    changed = _inserted(text, key, json.dumps(item))
    try:
        is_right = _parsed(changed) == before | {key: [item, *items]}
    except MonitoringError:
        is_right = False
    if not is_right:
        raise MonitoringError(f"{READS} has a form that cannot be edited safely: add {json.dumps(item)} to its {key}")
    return changed


def _inserted(text: str, key: str, item: str) -> str:
    """The YAML `text` with the JSON `item` at the start of the list `key`. Comments and layout stay as they are."""
    root = yaml.compose(text, yaml.SafeLoader)
    newline = "\r\n" if "\r\n" in text else "\n"
    entries = root.value if isinstance(root, yaml.MappingNode) else []
    name, value = next((entry for entry in entries if entry[0].value == key), (None, None))
    # The key is missing from a mapping in braces.
    if value is None and isinstance(root, yaml.MappingNode) and root.flow_style:
        at = text.index("{", root.start_mark.index) + 1
        comma = ", " if entries else ""
        return f'{text[:at]}"{key}": [{item}]{comma}{text[at:]}'
    # The key is missing from an ordinary mapping, or the file is empty.
    if name is None or value is None:
        indent = " " * (entries[0][0].start_mark.column if entries else 0)
        gap = newline if text and not text.endswith("\n") else ""
        return f"{text}{gap}{indent}{key}:{newline}{indent}  - {item}{newline}"
    at = value.start_mark.index
    # The list has one "- item" on each line. The next case is a list in brackets.
    if isinstance(value, yaml.SequenceNode) and not value.flow_style:
        return f"{text[:at]}- {item}{newline}{' ' * value.start_mark.column}{text[at:]}"
    if isinstance(value, yaml.SequenceNode):
        comma = ", " if value.value else ""
        return f"{text[: at + 1]}{item}{comma}{text[at + 1 :]}"
    if value.value:  # an explicit null
        return f"{text[:at]}[{item}]{text[value.end_mark.index :]}"
    indent = " " * (name.start_mark.column + 2)  # as in Debian's file, whose commented examples then fit below it
    return f"{text[:at]}{newline}{indent}- {item}{text[at:]}"


def _parsed(text: str) -> dict[str, Any]:
    try:
        found = yaml.safe_load(text)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)  # the error's own text quotes the file
        where = f" in line {mark.line + 1}" if mark else ""
        raise MonitoringError(f"{READS} is not valid YAML{where}") from None
    if not isinstance(found, dict | None):
        raise MonitoringError(f"{READS} is not a configuration of Prometheus")
    return found or {}


def _grafana(cluster: Monitored, service: str) -> list[File]:
    """Grafana's dashboards and provisioning files. They are written even if Grafana is not installed yet.

    The data source is not marked as the default, because Grafana refuses to start with two defaults.
    """
    source = {"name": "kvorum", "uid": "kvorum", "type": "prometheus", "access": "proxy"}
    prometheus = {"url": "http://127.0.0.1:9090", "jsonData": {"timeInterval": "15s"}}
    sources = {"apiVersion": 1, "datasources": [source | prometheus]}
    provider = {"name": "kvorum", "folder": "kvorum", "type": "file", "options": {"path": DASHBOARDS}}
    provisioned = {
        "datasources/kvorum-prometheus": sources,
        "dashboards/kvorum": {"apiVersion": 1, "providers": [provider]},
    }
    dashboards = sorted(cluster.dashboards.items())
    return [
        *(File(f"{DASHBOARDS}/{name}", text.encode(), service="") for name, text in dashboards),  # Grafana polls them
        *(
            File(f"/etc/grafana/provisioning/{name}.yaml", yaml.safe_dump(content).encode(), service=service)
            for name, content in provisioned.items()
        ),
    ]


def _json(path: str, content: object) -> File:
    return File(path, f"{json.dumps(content, indent=1)}\n".encode())
