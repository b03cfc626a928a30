"""The chart as an old Helm 3 and as Helm 4 render it."""

from __future__ import annotations

import base64
import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from cluster.config import curve
from cluster.config.node import resolve
from cluster.config.sources import gather
from cluster.datadir.files import ADMITTED
from cluster.startup import force_request
from tests.helm.chart import CHART, Helm, Object, Refused, Started, container, hook, only, pod_of
from tests.support import manual

pytestmark = pytest.mark.soak

EVERYTHING: Object = {
    "image": {"repository": "registry.example.com:5000/a/kvorum", "tag": "1@sha256:ab", "pullSecrets": ["123"]},
    "storage": {"class": "fast"},
    "settings": {"quota-backend-bytes": 8 << 30, "auto-compaction-retention": "1h", "auto-reclaim": False},
    "clientTLS": {"secret": "clients", "requireCertificates": True},
    "rootPassword": {"secret": "root", "key": "other"},
    "native": {"enabled": True, "curveSecret": "curve"},
    "backup": {"to": "archive", "claim": "backups", "args": ["--retention=30d"]},
    "restore": {"from": "s3://backups/kvorum", "envSecret": "bucket", "keySecret": "age", "point": 2 * 10**9},
    "monitoring": {"podMonitor": True, "alerts": True, "dashboards": True, "labels": {"release": "prometheus"}},
    "clusterDomain": "example.internal",
    "user": 1000680000,
    "spread": "required",
    "serviceAccountName": "store",
    "priorityClassName": "high",
    "nodeSelector": {"ssd": "true"},
    "tolerations": [{"operator": "Exists"}],
    "podLabels": {"team": "a", "app.kubernetes.io/name": "kvorum"},
    "podAnnotations": {"note": "1"},
}
SERVICE_LINKS = {"KVORUM_PORT": "tcp://10.0.0.1:2379", "ETCD_SERVICE_HOST": "10.0.0.2"}


@pytest.fixture(scope="module", params=["3.14", "4"])
def helm(request: pytest.FixtureRequest) -> Helm:
    return Helm(request.param)


def run(started: Started, *more: str) -> subprocess.CompletedProcess[str]:
    program, *words = started.command
    command = [Path(sys.executable).with_name(program), *words, *more]
    return subprocess.run(command, env=started.environment, capture_output=True, text=True, check=False)


def secret_command(objects: list[Object]) -> list[str]:
    """The part that runs in the image, of the command that a pod's annotation has."""
    text = pod_of(objects)["metadata"]["annotations"]["kvorum/if-the-peer-secret-is-missing"]
    words = shlex.split(text.replace("\\\n", ""))
    return words[words.index("cert") - 1 : words.index("|")]


def member(objects: list[Object], ordinal: int, root: Path) -> Started:
    secret = json.loads(run(Started(secret_command(objects), {})).stdout)
    tls = {name: base64.b64decode(text) for name, text in secret["data"].items()}
    public, private = (text.encode() for text in curve.generate())
    run(Started(["kvorumctl", "backup", "keygen", str(root / "age")], {})).check_returncode()
    secrets = {
        secret["metadata"]["name"]: tls,
        "clients": tls,
        "root": {"other": b"secret\n"},
        "curve": {"cluster.key": public, "cluster.key_secret": private},
        "age": {"backup.key": (root / "age").read_bytes()},
    }
    name = f"{only(objects, 'StatefulSet')['metadata']['name']}-{ordinal}"
    return container(objects, "StatefulSet", name, secrets, root)


def settings(started: Started) -> dict[str, str]:
    flags = dict(word.removeprefix("--").split("=", 1) for word in started.command[2:])
    return gather(flags, started.environment | SERVICE_LINKS, pytest.fail)


@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["defaults", "everything"])
def test_the_chart_passes_lint_and_renders_the_same_again(helm: Helm, values: Object) -> None:
    helm.run("lint", "--strict", CHART, values=values)
    objects = helm.render(values)
    assert objects == helm.render(values, "--is-upgrade")
    assert "Secret" not in {one["kind"] for one in objects}


@pytest.mark.parametrize("values", [{}, {"native": {"enabled": True}}, EVERYTHING], ids=["defaults", "native", "all"])
def test_a_node_accepts_the_settings_and_files(helm: Helm, values: Object, tmp_path: Path) -> None:
    done = run(member(helm.render(values), 2, tmp_path), "--check")
    assert done.returncode == 0, done.stdout + done.stderr


def test_values_reach_the_settings(helm: Helm, tmp_path: Path) -> None:
    found = settings(member(helm.render(EVERYTHING), 1, tmp_path))
    assert (found["quota-backend-bytes"], found["auto-reclaim"]) == ("8589934592", "false")
    assert found["advertise-client-urls"] == "https://kvorum-1.kvorum-peers.store.svc.example.internal:2379"
    assert (found["initial-backup"], found["client-cert-auth"]) == ("s3://backups/kvorum", "true")
    assert found["initial-backup-point"] == "2000000000"
    assert not (tmp_path / "etc/kvorum/peer-tls/ca.key").exists()


def test_the_empty_defaults_of_earlier_charts_are_like_omitted_values(helm: Helm) -> None:
    """`helm upgrade --reuse-values` keeps them, and so does a copy of their values.yaml."""
    earlier = yaml.safe_load(subprocess.check_output(["git", "show", "99a9b623:./values.yaml"], cwd=CHART))
    assert helm.render(earlier) == helm.render()
    with pytest.raises(Refused, match="audit-log"):
        helm.render(earlier | {"settings": {"audit-log": ""}})


def test_every_pod_gets_the_annotations(helm: Helm) -> None:
    """A service mesh's sidecar would keep a hook's Job from completing."""
    owners = [one for one in helm.render(EVERYTHING) if "template" in one.get("spec", {})]
    assert {one["kind"] for one in owners} == {"StatefulSet", "Deployment", "Job"}
    assert {one["spec"]["template"]["metadata"]["annotations"]["note"] for one in owners} == {"1"}


def test_each_hook_checks_the_values_that_apply_to_its_event(helm: Helm) -> None:
    objects = helm.render(EVERYTHING | {"forceNewCluster": "kvorum-1"})

    def options(event: str) -> dict[str, str]:
        (check,) = hook(objects, event)["spec"]["template"]["spec"]["containers"]
        return {variable["name"].removeprefix("CHECK_"): variable["value"] for variable in check["env"]}

    restore = {"RESTORE_FROM": "s3://backups/kvorum", "RESTORE_POINT": "2000000000"}
    assert options("pre-rollback") == {"FORCED": "kvorum-1"}
    assert options("pre-upgrade") == {"FORCED": "kvorum-1"} | restore
    assert options("post-rollback") == {"APPLIED": "true", "WAIT": "60"}
    assert options("post-install") == options("post-upgrade") == options("post-rollback") | restore


def test_the_agent_is_probed(helm: Helm) -> None:
    (agent,) = pod_of(helm.render(EVERYTHING), "Deployment")["spec"]["containers"]
    assert agent["readinessProbe"]["httpGet"] == {"path": "/readyz", "port": "metrics"}


def test_only_the_named_pod_forces_a_new_cluster_and_none_restarts(helm: Helm, tmp_path: Path) -> None:
    objects = helm.render({"forceNewCluster": "kvorum-1"})
    assert pod_of(objects) == pod_of(helm.render())
    for ordinal in range(3):
        (root := tmp_path / str(ordinal)).mkdir()
        started = member(objects, ordinal, root)
        config = resolve(settings(started))
        Path(config.data_dir).mkdir()
        Path(config.data_dir, ADMITTED).touch()
        config = force_request.apply(config, started.environment)
        assert (config.force_new_cluster, config.force_new_cluster_bump_revision) == (ordinal == 1, 10**9)


def test_growing_restarts_no_member_and_a_setting_restarts_them(helm: Helm) -> None:
    one, five = (helm.render(EVERYTHING | {"replicas": count}) for count in (1, 5))
    assert pod_of(one) == pod_of(five) != pod_of(helm.render(EVERYTHING | {"settings": {"log-level": "debug"}}))
    assert only(five, "ConfigMap", "-members")["data"]["initial-cluster"].count("=https://") == 5
    assert pod_of(five, "Job")["spec"]["containers"][0]["args"][-1] == "5"


@pytest.mark.parametrize("kind", ["Deployment", "Job"])
def test_kvorumctl_accepts_the_commands_of_the_other_pods(helm: Helm, kind: str, tmp_path: Path) -> None:
    files = dict.fromkeys(("tls.crt", "tls.key", "ca.crt", "other"), b"")
    started = container(helm.render(EVERYTHING), kind, "pod", {"clients": files, "root": files}, tmp_path)
    done = run(started, "--help")
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith(f"Usage: {' '.join(started.command[:3])} ")


def test_any_release_gets_valid_names_of_its_own(helm: Helm) -> None:
    releases = ["kvorum", "db", "1", "true", "a.b", "a-b", "x" * 33, "x" * 52 + "a", "x" * 52 + "b", "x" * 30 + "-yyyy"]
    names = []
    for release in releases:
        objects = helm.render(EVERYTHING, release=release)
        for one in objects:
            assert re.fullmatch("[a-z]([-a-z0-9]{0,61}[a-z0-9])?", one["metadata"]["name"])
            assert all(isinstance(text, str) and len(text) <= 63 for text in one["metadata"]["labels"].values())
        names.append(only(objects, "StatefulSet")["metadata"]["name"])
    assert names[:2] == ["kvorum", "db-kvorum"]
    assert len(set(names)) == len(releases)
    assert max(map(len, names)) <= 52  # a pod's label has this name and a hash


def test_selectors_of_members_match_no_other_pod(helm: Helm) -> None:
    objects = helm.render(EVERYTHING)
    selectors = [one["spec"]["selector"] for one in objects if one["kind"] == "Service"]
    selectors += [
        only(objects, kind)["spec"]["selector"]["matchLabels"] for kind in ("StatefulSet", "PodDisruptionBudget")
    ]
    for kind in ("StatefulSet", "Deployment", "Job"):
        labels = pod_of(objects, kind)["metadata"]["labels"]
        assert {one.items() <= labels.items() for one in selectors} == {kind == "StatefulSet"}


@pytest.mark.parametrize(
    ("values", "flags", "user"),
    [({}, (), 1000680000), ({"openShift": True}, (), None), ({}, ("--api-versions=security.openshift.io/v1",), None)],
)
def test_all_pods_are_restricted(helm: Helm, values: Object, flags: tuple[str, ...], user: int | None) -> None:
    objects = helm.render(EVERYTHING | values, *flags)
    for kind in ("StatefulSet", "Deployment", "Job"):
        spec = pod_of(objects, kind)["spec"]
        context = spec["securityContext"]
        assert (context["runAsNonRoot"], context["seccompProfile"]) == (True, {"type": "RuntimeDefault"})
        assert {context.get(key) for key in ("runAsUser", "runAsGroup", "fsGroup")} == {user}
        assert spec["imagePullSecrets"] == [{"name": "123"}]
        assert spec["containers"][0]["securityContext"] == {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        }


def test_the_page_and_cert_manager_name_the_hosts_of_all_members(helm: Helm) -> None:
    assert shlex.join(secret_command(helm.render({}, "--namespace=kvorum"))) in manual.section("Install", "kubernetes")
    objects = helm.render({"peerTLS": {"issuerRef": {"name": "ca"}}})
    certificate = only(objects, "Certificate")["spec"]
    assert certificate["dnsNames"] == ["*.kvorum-peers.store.svc.cluster.local"]
    volumes = {one["name"]: one for one in pod_of(objects)["spec"]["volumes"]}
    assert certificate["secretName"] == volumes["peer-tls"]["secret"]["secretName"]


def target_labels(monitor: Object, pod: str) -> dict[str, str]:
    """Applies the relabelings to the labels that the Prometheus Operator gives a pod."""
    labels = {"job": "store/a", "instance": "10.0.0.1:1", "namespace": "store"}
    labels |= {"pod": pod, "container": "a", "endpoint": "metrics"}
    for step in monitor["spec"]["podMetricsEndpoints"][0]["relabelings"]:
        if step["action"] == "labeldrop":
            labels = {name: text for name, text in labels.items() if not re.fullmatch(step["regex"], name)}
        else:
            from_pod = step.get("sourceLabels") == ["__meta_kubernetes_pod_name"]
            labels[step["targetLabel"]] = pod if from_pod else step["replacement"]
    return labels


def test_targets_have_the_labels_that_the_alerts_and_dashboards_expect(helm: Helm) -> None:
    objects = helm.render(EVERYTHING)
    first, second = (target_labels(only(objects, "PodMonitor", "-member"), pod) for pod in "ab")
    agent, next_agent = (target_labels(only(objects, "PodMonitor", "-backup"), pod) for pod in "ab")
    assert {name for name in first if first[name] != second[name]} == {"instance", "member"}
    assert ("kvorum" in first["job"], "kvorum" in agent["job"]) == (True, False)
    assert (agent["cluster_job"], agent) == (first["job"], next_agent)
    assert only(objects, "PrometheusRule", "kvorum")["spec"] == yaml.safe_load((CHART / "files/rules.yml").read_text())
    dashboards = only(objects, "ConfigMap", "-dashboards")["data"]
    assert dashboards == {f"kvorum-{path.name}": path.read_text() for path in CHART.glob("files/*.json")}


@pytest.mark.parametrize(
    ("values", "cause"),
    [
        ({"replicaCount": 3}, "replicaCount"),
        ({"replicas": 0}, "replicas"),
        ({"replicas": "3"}, "replicas"),
        ({"image": {"repository": "example.com/kvorum:1"}}, "repository"),
        ({"image": {"tag": 1.10}}, "tag"),
        ({"storage": {"size": "16GB"}}, "size"),
        ({"user": 0}, "user"),
        ({"spread": "hard"}, "required"),
        ({"clientTLS": {"enabled": True}}, "enabled"),
        ({"rootPassword": {"secret": None}}, "secret"),
        ({"podLabels": {"ssd": True}}, "podLabels"),
        ({"settings": {"--log-level": "debug"}}, "--log-level"),
        ({"settings": {"cors": ["a"]}}, "cors"),
        ({"settings": {"data-dir": "/a"}}, "settings.data-dir: the chart manages"),
        ({"settings": {"force-new-cluster": True}}, "settings.force-new-cluster: the chart manages"),
        ({"peerTLS": {"enabled": False, "secret": "a"}}, "need peerTLS.enabled"),
        ({"peerTLS": {"issuerRef": {"kind": "Issuer"}}}, "name of the issuer"),
        ({"clientTLS": {"requireCertificates": True}}, "needs clientTLS.secret"),
        ({"native": {"curveSecret": "a"}}, "needs native.enabled"),
        ({"native": {"enabled": True}, "clientTLS": {"secret": "a"}}, "would bypass TLS"),
        ({"backup": {"claim": "a"}}, "backup.to is empty"),
        ({"backup": {"to": "archive"}}, "backup.claim"),
        ({"backup": {"to": "gs://a", "claim": "a"}}, "must be s3://"),
        ({"restore": {"from": "s3://a", "claim": "a"}}, "remove restore.claim"),
        ({"restore": {"keySecret": "a"}}, "restore.from is empty"),
        ({"restore": {"point": 7}}, "restore.from is empty"),
        ({"restore": {"from": "s3://a", "point": 0}}, "point"),
        ({"restore": {"from": "s3://a", "point": "10m ago"}}, "with its date and its zone"),
        ({"restore": {"from": "s3://a", "point": "2026-12-26 14:05"}}, "with its date and its zone"),
        ({"podLabels": {"app.kubernetes.io/component": "a"}}, "remove that label"),
        ({"forceNewCluster": "kvorum-3"}, "kvorum-0 to kvorum-2"),
        ({"forceNewCluster": "kvorum-0", "image": {"tag": "0.8.0"}}, "use the chart of that release"),
    ],
    ids=str,
)
def test_wrong_values_are_refused_with_the_cause(helm: Helm, values: Object, cause: str) -> None:
    with pytest.raises(Refused, match=re.escape(cause)):
        helm.render(values)
