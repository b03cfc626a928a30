"""The Helm chart on a real kubelet, operated as docs/install/kubernetes.md says, with writers and a watcher throughout.

Every `step` ends with a check that no acknowledged write is lost, and that the watcher has seen each once and in order.
After a failure, the test's temporary directory has the logs of Kubernetes and of all pods.
"""

from __future__ import annotations

import base64
import contextlib
import json
import re
import subprocess
import sys
import time
import uuid
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest
import yaml

import kvorum
from tests import skips
from tests.kvorum._shared.backup import fake_s3
from tests.releases import trees
from tests.support import manual
from tests.system.harness.cluster import ROOT
from tests.system.harness.packages import previous_image
from tests.system.kubernetes import clients, settings
from tests.system.kubernetes.node import Node, started
from tests.system.kubernetes.programs import image
from tests.system.kubernetes.release import CHART, Release, Step, page, poll
from tests.timing import upper_bound

pytestmark = [pytest.mark.soak, pytest.mark.alone]

REPAIR_SECONDS = 60.0
DNS_CACHE_SECONDS = 30.0
UPGRADE = "helm upgrade kvorum ops/helm/kvorum --reuse-values --wait"
INSTALL = "helm install kvorum ops/helm/kvorum --wait"
FROM_CLAIM = "--set restore.from=archive,restore.claim=backups"
PASSWORD = "a-password"
CLAIM = {
    "apiVersion": "v1",
    "kind": "PersistentVolumeClaim",
    "metadata": {"name": "backups"},
    "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}},
}

S3_SERVER = f"""
import sys
from tests.kvorum._shared.backup.fake_s3 import FakeS3
print(FakeS3(host="{settings.ADDRESS}").endpoint, flush=True)
sys.stdin.read()
"""
NATIVE_CLIENT = """
import sys, kvorum
keys = {"curve_server_key": "cluster.key", "curve_client_key": "app.key_secret"}
with kvorum.client(sys.argv[1], 2381, user="root", password=sys.argv[2], **keys) as client:
    events, cancel = client.watch("native")
    client.put("native", "seen")
    print(next(events).value.decode())
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    skips.program("podman")
    with started(tmp_path_factory.mktemp("kubernetes"), image()) as node:
        yield node


@pytest.fixture
def release(node: Node) -> Iterator[Release]:
    """Not yet installed."""
    with contextlib.closing(Release(node, f"test-{uuid.uuid4().hex[:6]}", image())) as release:
        yield release


@pytest.fixture(scope="module")
def three(node: Node) -> Iterator[Release]:
    """The page's installation, under load. Each test but the last leaves it with three healthy members."""
    with contextlib.closing(Release(node, "kvorum", image())) as release:
        release.install()
        release.start_load()
        yield release


def lose_volume(release: Release, pod: str) -> None:
    release.run(*(command.replace("kvorum-1", pod) for command in page("Replace a lost volume")))


def greeting(release: Release) -> bytes:
    return base64.b64decode(release.ctl("get greeting")["kvs"][0]["value"])


def printed_commands(output: str) -> list[str]:
    return [line.strip() for line in output.splitlines() if line.lstrip().startswith("kubectl ")]


def assert_only_writes_in_flight_failed(step: Step, lost_at: float) -> None:
    """A client may notice a broken connection only when it sends its next write."""
    assert [write for write in step.failed if write.began > lost_at + clients.PAUSE_SECONDS] == []
    assert max(Counter(write.writer for write in step.failed).values(), default=0) <= 1, step.failed


def wait_for_repair(release: Release, step: Step, pod: str, before: dict[str, int]) -> None:
    release.wait_for_members(len(before))
    seconds, after = time.monotonic() - step.began, release.voters()
    print(f"{pod} was replaced in {seconds:.0f} s")
    assert [name for name in before if after[name] != before[name]] == [pod]
    assert seconds < upper_bound(REPAIR_SECONDS)


def pause_until_backed_up(release: Release) -> None:
    """A backup lags by seconds, and a restore loses the writes of that time. So the writers wait for it."""
    (agent,) = release.get("pods --selector=app.kubernetes.io/component=backup")["items"]
    metrics = f"/api/v1/namespaces/{release.namespace}/pods/{agent['metadata']['name']}:2390/proxy/metrics"

    def has(revision: int) -> bool:
        text = release.attempt(f"kubectl get --raw={metrics}").stdout
        return any(float(one) >= revision for one in re.findall(r"^kvorum_backup_restorable_revision (.+)", text, re.M))

    poll(lambda: has(1), "the first snapshot")
    release.load.wait_until_served()  # these writes are only in the archive's changes
    release.load.pause()
    newest = max(write.revision for write in release.load.acknowledged())
    poll(lambda: has(newest), "the newest write in the backup")


@contextlib.contextmanager
def bucket(release: Release) -> Iterator[None]:
    """An S3 server on the node, and the Secret `bucket` for it."""
    command = [release.node.enter, sys.executable, "-c", S3_SERVER]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        variables = {
            "AWS_ENDPOINT_URL": server.stdout.readline().strip(),
            "AWS_ACCESS_KEY_ID": fake_s3.ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": fake_s3.SECRET_KEY,
            "AWS_REGION": "us-east-1",
        }
        literals = " ".join(f"--from-literal={name}={value}" for name, value in variables.items())
        release.run(f"kubectl create secret generic bucket {literals}")
        yield


def test_growing_and_shrinking_fail_no_write(release: Release) -> None:
    release.install("--set replicas=1")
    release.start_load()
    (grow,) = page("Grow")
    for count in (3, 5):
        running = release.containers()
        with release.step(f"grow to {count}", count) as step:
            release.run(grow.replace("replicas=5", f"replicas={count}"))
        assert step.failed == []
        assert running.items() <= release.containers().items(), "a member has restarted"

    voters, running = release.voters(), release.containers()
    with release.step("refused shrink", 5) as step:
        assert release.attempt(f"{UPGRADE} --set replicas=3").returncode != 0
        told = release.run("kubectl logs --selector=app.kubernetes.io/component=shrink-check")
    assert [name for name, member in sorted(voters.items()) if f"member remove {member:x}" in told] == [
        "kvorum-3",
        "kvorum-4",
    ]
    assert (step.failed, release.voters(), release.containers()) == ([], voters, running)

    with release.step("shrink", 3) as step:
        for command in page("Shrink"):
            release.run(re.sub(r"ID-OF-(\S+)", lambda found: f"{voters[found[1]]:x}", command))
    assert step.failed == []
    assert len(release.get("pvc")["items"]) == len(release.pods()) == 3


def test_a_rollback_to_the_previous_release_fails_no_write(release: Release) -> None:
    previous = trees.VERSIONS[trees.NEWEST]
    release.node.load(previous_image())
    release.node.load(image())  # takes the tag "latest" back
    trees.extract(trees.NEWEST, release.folder / "previous", CHART)
    (release.folder / "claim.json").write_text(json.dumps(CLAIM))
    values = "--set image.repository=localhost/kvorum,backup.to=archive,backup.claim=backups"
    release.install(values, before="kubectl create -f claim.json", chart=f"./previous/{CHART}")
    release.start_load()
    voters = release.voters()

    def change(command: str, version: str) -> None:
        def has_all_pods() -> bool:
            pods = release.get("pods --selector='app.kubernetes.io/component in (member,backup)'")["items"]
            return [pod["spec"]["containers"][0]["image"] for pod in pods] == [f"localhost/kvorum:{version}"] * 4

        with release.step(f"change to {version}", 3) as step:
            release.run(command)
            poll(has_all_pods, f"three members and an agent of {version}")
        assert (step.failed, release.voters()) == ([], voters)
        assert version in release.run("kubectl exec kvorum-0 -- kvorum version")
        pause_until_backed_up(release)
        release.load.resume()

    change(UPGRADE, kvorum.__version__)
    change("helm rollback kvorum --wait", previous)
    change(UPGRADE, kvorum.__version__)


def test_a_restore_takes_effect_or_helm_fails(release: Release) -> None:
    (release.folder / "claim.json").write_text(json.dumps(CLAIM))
    values = "--set replicas=1,backup.to=archive,backup.claim=backups"
    release.install(values, before="kubectl create -f claim.json")
    uninstall = page("Restore")[-2]
    revision = release.ctl("get greeting")["header"]["revision"]
    release.ctl("put greeting later")
    restore = f"{FROM_CLAIM},restore.point={revision}"

    running = release.containers()
    assert "restores nothing" in release.refusal(f"{UPGRADE} {restore}")
    assert release.containers() == running
    release.run(uninstall)
    assert "restores nothing" in release.refusal(f"{INSTALL} {values} {restore}")
    assert "restores nothing" in release.refusal(UPGRADE)
    assert greeting(release) == b"later"

    release.run(*page("Restore")[-2:], f"{INSTALL} {values} {restore}")
    assert greeting(release) == b"hello"
    release.ctl("put greeting kept")
    release.run(f"{UPGRADE} --set settings.log-level=warn")
    told = release.refusal(f"{UPGRADE} --set restore.point=1")
    release.run(f"{UPGRADE} {re.findall('--set restore.from=[a-zA-Z.,=]+', told)[0]}")
    assert "restores nothing" in release.refusal(f"helm upgrade kvorum ops/helm/kvorum --wait {values} {restore}")
    release.run("helm rollback kvorum 1 --wait")
    assert greeting(release) == b"kept"


def test_an_installation_over_old_volumes_gives_each_voter_a_pod(release: Release) -> None:
    release.install()
    voters = release.voters()
    release.run("helm uninstall kvorum --wait")
    assert "--set replicas=3" in release.refusal(f"{INSTALL} --set replicas=1")
    assert "the volume data-kvorum-2 has 16Gi" in release.refusal(f"{INSTALL} --set storage.size=20Gi")
    assert "are fixed" in release.refusal(f"{INSTALL} --set peerTLS.enabled=false")

    release.run("kubectl delete configmap kvorum-members")  # as the chart of 0.5.0 does
    assert "--set replicas=3" in release.refusal(f"{INSTALL} --set replicas=2")
    release.run(f"{UPGRADE} --set replicas=3")
    release.wait_for_members(3)
    assert release.voters() == voters


def test_a_changed_root_secret_fails_until_the_password_is_reset(release: Release) -> None:
    (release.folder / "claim.json").write_text(json.dumps(CLAIM))
    (release.folder / "new-password.txt").write_text("another\n")
    preparation = f"kubectl create secret generic root --from-literal=password={PASSWORD}; kubectl create -f claim.json"
    release.install("--set replicas=1,rootPassword.secret=root", before=preparation)
    *change, reset = page("Reset root's password")
    release.run(*change)
    assert reset.partition("exec")[2] in release.refusal(UPGRADE)
    agent = f"{UPGRADE} --set backup.to=archive,backup.claim=backups"
    assert "kvorum-backup" in release.refusal(f"{agent} --timeout=20s")
    release.run(reset, agent)
    assert greeting(release) == b"hello"


def test_a_secured_cluster_replaces_a_member_and_is_restored_from_a_volume(release: Release) -> None:
    values = {
        "image": {"repository": "localhost/kvorum"},
        "clientTLS": {"secret": "client-tls"},
        "rootPassword": {"secret": "root"},
        "native": {"enabled": True, "curveSecret": "curve"},
        "backup": {"to": "archive", "claim": "backups"},
    }
    (release.folder / "claim.json").write_text(json.dumps(CLAIM))
    (release.folder / "values.yaml").write_text(yaml.safe_dump(values))
    hosts = re.findall(r"the hosts `(\S+)`", manual.section("Options", "kubernetes"))[0]
    preparation = f"""
        podman run --rm localhost/kvorum kvorum cert secret client-tls --host '{hosts}' | kubectl create -f -
        kubectl get secret client-tls -o 'jsonpath={{.data.ca\\.crt}}' | base64 -d > ca.crt
        kubectl create secret generic root --from-literal=password={PASSWORD}
        for pair in cluster app; do {sys.prefix}/bin/kvorum keygen $pair; done
        kubectl create secret generic curve --from-file=cluster.key_secret --from-file=app.key
        kubectl create -f claim.json
    """
    release.install("-f values.yaml", before=preparation)
    release.start_load(str(release.folder / "ca.crt"), PASSWORD)

    def check_access() -> None:
        put = f"etcdctl --endpoints=https://{release.host}:2379 --cacert=ca.crt put a b"
        assert release.run(f"{put} --user=root:{PASSWORD}") == "OK\n"
        assert "user name is empty" in release.attempt(put).stderr
        native = (sys.executable, "-c", NATIVE_CLIENT, release.host, PASSWORD)
        assert release.node.run(*native, cwd=release.folder) == "seen\n"

    check_access()
    voters = release.voters()
    with release.step("lose a volume, with TLS and users", 3) as step:
        lose_volume(release, "kvorum-1")
        lost_at = time.monotonic()
        wait_for_repair(release, step, "kvorum-1", voters)
    assert_only_writes_in_flight_failed(step, lost_at)

    removal = page("Restore")[-2:]
    with release.step("restore from a volume, under the same name", 3, new_history=True):
        pause_until_backed_up(release)
        release.run(*removal, f"{INSTALL} -f values.yaml {FROM_CLAIM}")
        release.load.resume()
    check_access()


def test_the_page_leads_to_a_put(three: Release) -> None:
    three.wait_for_members(3)
    assert three.run("kubectl exec kvorum-2 -- kvorumctl get greeting --print-value-only") == "hello\n"
    assert [pod["status"]["containerStatuses"][0]["restartCount"] for pod in three.pods().values()] == [0] * 3
    assert three.load.failed(since=0) == []
    three.check_data(3)


def test_renewing_the_certificate_and_upgrading_fail_no_write(three: Release) -> None:
    voters, running, first = three.voters(), three.containers(), three.get("secret kvorum-peer-tls")
    with three.step("upgrade", 3) as step:
        three.run(*page("Renew certificates"))
        secret = three.get("secret kvorum-peer-tls")
        assert secret["data"]["tls.crt"] != first["data"]["tls.crt"]
        three.run(*page("Upgrade or change a setting"))
    assert not set(running.values()) & set(three.containers().values()), "a member has not restarted"
    assert (step.failed, three.voters(), three.get("secret kvorum-peer-tls")) == ([], voters, secret)


def test_the_members_return_after_all_pods_are_deleted(three: Release) -> None:
    voters, addresses = three.voters(), {pod["status"]["podIP"] for pod in three.pods().values()}
    with three.step("delete all pods", 3):
        three.run("kubectl delete pods --all")
    assert three.voters() == voters
    assert not addresses & {pod["status"]["podIP"] for pod in three.pods().values()}


def test_a_follower_that_loses_its_volume_replaces_itself(three: Release) -> None:
    voters = three.voters()
    pod = min(voters.keys() - {three.leader()})
    with three.step("lose a follower's volume", 3) as step:
        lose_volume(three, pod)
        lost_at = time.monotonic()
        wait_for_repair(three, step, pod, voters)
    assert_only_writes_in_flight_failed(step, lost_at)


def test_a_leader_that_crashes_and_loses_its_volume_replaces_itself(three: Release) -> None:
    voters, pod = three.voters(), three.leader()
    container = three.containers()[pod]
    delete_claim, delete_pod = (command.replace("kvorum-1", pod) for command in page("Replace a lost volume"))
    with three.step("lose the leader and its volume", 3) as step:
        three.run(delete_claim, f"{delete_pod} --wait=false; ctr -n k8s.io tasks kill --all --signal=KILL {container}")
        lost_at = time.monotonic()
        wait_for_repair(three, step, pod, voters)
    assert_only_writes_in_flight_failed(step, lost_at)


def test_two_empty_members_found_nothing_until_the_survivor_is_forced(three: Release) -> None:
    """The leader survives, because only it is certain to have every acknowledged write."""
    survivor, running = three.leader(), three.containers()
    lost = sorted(running.keys() - {survivor})
    with three.step("lose two volumes, and continue with one member", 3, new_history=True):
        three.run(
            f"kubectl delete pvc --wait=false {' '.join(f'data-{pod}' for pod in lost)}",
            f"kubectl delete pod {' '.join(lost)}",
        )
        lost_at = time.monotonic()
        poll(lambda: len(three.containers()) == 3, "the start of the empty pods")
        waiting, until = three.containers(), time.monotonic() + DNS_CACHE_SECONDS + 15
        while time.monotonic() < until:  # by then, all pods have found each other
            assert not three.ready() & set(lost)
            time.sleep(1)
        assert (three.ready(), three.containers()) == (set(), waiting)
        assert three.load.acknowledged(since=lost_at) == []
        for pod in lost:
            assert "has no quorum" in three.run(f"kubectl logs {pod}")
        three.run(*(command.replace("kvorum-2", survivor) for command in page("Recover from a lost majority")))

    voters = three.voters()
    with three.step("restart the survivor, with forceNewCluster left in the release", 3):
        three.run(UPGRADE, f"kubectl delete pod {survivor}")
    assert "forceNewCluster is ignored" in three.run(f"kubectl logs {survivor}")
    assert three.voters() == voters
    three.run(f"{UPGRADE} --set forceNewCluster=")


def test_enlarging_the_volumes_restarts_no_member(three: Release) -> None:
    running = three.containers()
    with three.step("enlarge the volumes", 3) as step:
        for value in ("storage.size=8Gi", "storage.class=other", "peerTLS.enabled=false", "clusterDomain=other.local"):
            assert value.partition("=")[0] in three.refusal(f"{UPGRADE} --set {value}")
        assert "kvorum has a leader" in three.refusal(f"{UPGRADE} --set forceNewCluster=kvorum-1")
        *_, upgrade = commands = page("Enlarge the volumes")
        three.run(*printed_commands(three.refusal(upgrade)), upgrade)
        three.run(*(command.replace("32Gi", "40Gi") for command in commands))
    assert {claim["spec"]["resources"]["requests"]["storage"] for claim in three.get("pvc")["items"]} == {"40Gi"}
    assert (step.failed, three.containers()) == ([], running)


def test_a_second_release_restores_a_time_beside_the_running_cluster(three: Release) -> None:
    (values,) = manual.blocks(manual.section("Back up", "kubernetes"), "yaml")
    (three.folder / "values.yaml").write_text(three.run("helm get values kvorum --output=yaml") + values)
    secret, install, check, upgrade, *removal = page("Restore")
    everything = f"get --prefix {clients.PREFIX.decode()}"
    with bucket(three):
        with three.step("restore beside the cluster", 3) as step:
            three.run("helm upgrade kvorum ops/helm/kvorum -f values.yaml --wait")
            pause_until_backed_up(three)
            expected, point = three.ctl(everything)["kvs"], datetime.now(UTC).isoformat()
            three.run("kubectl exec kvorum-0 -- kvorumctl del greeting")
            three.load.resume()
            three.run(secret, install.replace("2026-12-26T14:05:00Z", point))
        assert step.failed == []
        assert three.run(check) == "greeting\nhello\n"
        assert three.ctl(everything, "kvorum-b-2")["kvs"] == expected
        three.load.pause()
        three.run(upgrade, *removal, "kubectl exec kvorum-b-1 -- kvorumctl put moved yes")
        assert [claim["metadata"]["name"] for claim in three.get("pvc")["items"]] == [
            f"data-kvorum-b-{number}" for number in range(3)
        ]
