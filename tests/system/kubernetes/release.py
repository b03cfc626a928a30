"""An installation of the chart, which a test operates with the commands of docs/install/kubernetes.md.

The commands run as they are written, in a folder that looks like a clone after `make image`. Only the namespace
differs, and there is no registry: `podman push` hands the image to the node.
"""

from __future__ import annotations

import base64
import contextlib
import json
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.support import manual
from tests.system.harness.cluster import ROOT, eventually
from tests.system.kubernetes import clients
from tests.system.kubernetes.load import Load, Write
from tests.system.kubernetes.node import Node
from tests.system.kubernetes.settings import Json
from tests.timing import HANG_SECONDS

PODMAN = """
podman() {
    case $1 in
    push) ctr --namespace=k8s.io images tag --force "$2" "$3"; return ;;
    run) set -- run --network=none --cgroup-parent="/$CGROUP" --ulimit=nofile=4096 --ulimit=nproc=4096 "${@:2}" ;;
    esac
    command podman --runtime=runc --storage-driver=overlay --cgroup-manager=cgroupfs --events-backend=none \\
        --network-config-dir=/run/podman-networks "$@"
}
"""
CHART = "ops/helm/kvorum"
MEMBERS = "--selector=app.kubernetes.io/instance=kvorum,app.kubernetes.io/component=member"


def page(title: str) -> list[str]:
    """The commands of a section."""
    return [line for block in manual.blocks(manual.section(title, "kubernetes"), "sh") for line in block.splitlines()]


def poll(condition: Callable[[], bool], what: str) -> None:
    """`eventually` for a condition that starts programs, and so must not be tried often."""

    def after_a_pause() -> bool:
        time.sleep(0.5)
        return condition()

    eventually(after_a_pause, timeout=2 * HANG_SECONDS, what=what)


@dataclass
class Step:
    """What the writers have experienced during a change. `failed` is set at its end."""

    began: float = field(default_factory=time.monotonic)
    failed: list[Write] = field(default_factory=list)


class Release:
    """The release `kvorum` in its own namespace, which is the default of its commands."""

    load: Load

    def __init__(self, node: Node, namespace: str, image: Path) -> None:
        self.node, self.namespace = node, namespace
        self.host = f"kvorum.{namespace}.svc.cluster.local"
        self.folder = node.directory / namespace
        (self.folder / "build/packages").mkdir(parents=True)
        (self.folder / "build/packages" / image.name).symlink_to(image)
        (self.folder / "ops").symlink_to(ROOT / "ops")
        shutil.copy(node.directory / "kubeconfig", self.folder)

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        script = re.sub(r"(?<=namespace )kvorum\b|(?<=\.)kvorum(?=\.svc)", self.namespace, script)
        variables = (f"KUBECONFIG={self.folder / 'kubeconfig'}", f"CGROUP={self.node.cgroup}")
        return self.node.attempt(*variables, "bash", "-eo", "pipefail", "-c", PODMAN + script, cwd=self.folder)

    def run(self, *commands: str) -> str:
        """The output of the last one. All must succeed, and none may violate the namespace's Pod Security level."""
        for command in commands:
            done = self.attempt(command)
            assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
            assert "PodSecurity" not in done.stderr, done.stderr
        return done.stdout

    def refusal(self, command: str) -> str:
        """The output of a command that must fail."""
        done = self.attempt(command)
        assert done.returncode != 0, f"{command}\n{done.stdout}"
        return done.stdout + done.stderr

    def install(self, options: str = "", before: str = "true", chart: str = CHART) -> None:
        """The section "Install", with more options for Helm. `before` runs when the namespace exists."""
        restrict = " ".join(f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn"))
        for command in page("Install"):
            if command.startswith("helm install"):
                self.run(
                    f"kubectl label namespace kvorum {restrict}", before, f"{command.replace(CHART, chart)} {options}"
                )
            elif command != "make image":
                self.run(command)

    def get(self, what: str) -> Json:
        found: Json = json.loads(self.run(f"kubectl get --output=json {what}"))
        return found

    def ctl(self, command: str, pod: str = "kvorum-0") -> Any:
        """For the tests' own checks, which must not depend on the machine's speed."""
        flags = "--write-out=json --dial-timeout=30s --command-timeout=30s"
        return json.loads(self.run(f"kubectl exec {pod} -- kvorumctl {flags} {command}"))

    def pods(self) -> dict[str, Json]:
        """Those of the members, by name."""
        return {pod["metadata"]["name"]: pod for pod in self.get(f"pods {MEMBERS}")["items"]}

    def containers(self) -> dict[str, str]:
        """The IDs of the running ones, by pod. Each restart gives another."""
        statuses = {name: pod["status"].get("containerStatuses", ()) for name, pod in self.pods().items()}
        return {
            name: status["containerID"].removeprefix("containerd://")
            for name, found in statuses.items()
            for status in found
            if "running" in status["state"]
        }

    def ready(self) -> set[str]:
        return {
            name
            for name, pod in self.pods().items()
            if "deletionTimestamp" not in pod["metadata"]
            and any(one["type"] == "Ready" and one["status"] == "True" for one in pod["status"].get("conditions", ()))
        }

    def voters(self, pod: str = "kvorum-0") -> dict[str, int]:
        """Their IDs by name."""
        members = self.ctl("member list", pod)["members"]
        return {member.get("name", ""): member["ID"] for member in members if not member.get("isLearner")}

    def leader(self) -> str:
        (status,) = self.ctl("endpoint status")
        return next(name for name, member in self.voters().items() if member == status["Status"]["leader"])

    def wait_for_members(self, count: int) -> None:
        """Until exactly this many pods are ready, and they are the voters."""
        names = {f"kvorum-{number}" for number in range(count)}
        poll(lambda: self.ready() == names and self.voters().keys() == names, f"a cluster of {count} ready voters")

    def check_data(self, count: int) -> None:
        """Every member has all acknowledged writes, and the watcher has seen them."""
        for number in range(count):
            acknowledged = self.load.acknowledged()
            pairs = self.ctl(f"get --prefix {clients.PREFIX.decode()}", f"kvorum-{number}")["kvs"]
            assert all(pair["value"] == pair["key"] and pair["version"] == 1 for pair in pairs)
            self.load.check(
                acknowledged, [(one["mod_revision"], base64.b64decode(one["key"]).decode()) for one in pairs]
            )

    def start_load(self, *credentials: str) -> None:
        self.load = Load(self.node, f"{self.host}:2379", *credentials)
        self.load.wait_until_served()

    @contextlib.contextmanager
    def step(self, name: str, members: int, *, new_history: bool = False) -> Iterator[Step]:
        """A change after which the cluster must return to normal with this many members, without a loss of data.
        Unless it begins a new history, the cluster keeps its ID, and the watcher can always resume."""
        step, compactions, last = Step(), self.load.compactions, self.load.acknowledged()[-1]
        try:
            yield step
            self.wait_for_members(members)
            self.load.wait_until_served()
        except BaseException:
            print(self.attempt(f"kubectl get pods -o wide; kubectl logs {MEMBERS} --prefix --tail=30").stdout)
            raise
        step.failed, served = self.load.failed(step.began), self.load.acknowledged(step.began)
        slowest = max(write.ended - write.began for write in served)
        print(
            f"{name}: {time.monotonic() - step.began:.0f} s, {len(served)} writes served (the slowest in "
            f"{slowest:.1f} s), {len(step.failed)} failed {sorted({write.error for write in step.failed})}"
        )
        self.check_data(members)
        assert min(write.revision for write in served) > last.revision
        if not new_history:
            assert {write.cluster for write in served} == {last.cluster}
            assert self.load.compactions == compactions

    def close(self) -> None:
        if hasattr(self, "load"):
            self.load.close()
        self.run("kubectl delete namespace kvorum --wait=false --ignore-not-found")
