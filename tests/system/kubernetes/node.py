"""A Kubernetes cluster of one node: the API server with its etcd, the controller manager, the scheduler, the kubelet,
containerd, kube-proxy and CoreDNS.

    with started(directory, image) as node:
        node.run("kubectl", "get", "pods")

Everything runs in its own network, PID and mount namespaces with no route out, and below its own cgroup. The host's
kernel settings are read-only there. The first process of the namespaces is a shell that takes its commands from this
process. So if this process ends in any way, the kernel ends all others and removes the mounts and the network.

This needs root. It has only been tried with cgroup v1.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests import skips
from tests.system.harness.cluster import eventually
from tests.system.kubernetes import programs, settings
from tests.system.kubernetes.settings import ADDRESS, BRIDGE
from tests.timing import HANG_SECONDS

NAMESPACES = ("--net", "--pid", "--mount", "--uts", "--ipc")
CNI_PLUGINS = (Path("/usr/lib/cni"), Path("/usr/libexec/cni"), Path("/opt/cni/bin"))
COMMAND_SECONDS = 400.0

ISOLATE = f"""
set -e
for place in /run /var/lib /var/log /dev/shm; do mount -t tmpfs -o mode=755 tmpfs $place; done
resolver=$(readlink -m /etc/resolv.conf)
case $resolver in /run/*) install -D resolv.conf $resolver ;; *) mount --bind resolv.conf $resolver ;; esac
hostname {settings.NODE}
for place in /sys/module /proc/sys/fs /proc/sys/kernel /proc/sys/vm; do mount --bind -o ro $place $place; done
for name in {" ".join(settings.KERNEL)}; do mount --bind kernel/$name /proc/sys/$name; done
mount --make-rshared /
ip link set lo up
ip link add {BRIDGE} address 02:00:00:00:00:01 up type bridge
ip address add {ADDRESS}/16 dev {BRIDGE}
ip route add {settings.SERVICES} dev {BRIDGE}
"""
KEEP_LOGS = """
mkdir /var/log/pods /var/log/kept
while sleep 1; do cp -rln /var/log/pods/. /var/log/kept || true; done < /dev/null &> /dev/null &
trap 'cp --recursive /var/log/kept logs/pods' EXIT
"""
"""The kubelet deletes the log of a pod with the pod. Hard links keep it, for logs/pods/ at the end."""


class Node:
    """`directory` has the logs, the volumes, and the script `enter`, which runs a command inside the namespaces."""

    def __init__(self, directory: Path, cgroup: str) -> None:
        self.directory, self.cgroup = directory, cgroup
        self.enter = str(directory / "enter")

    def attempt(self, *words: str | Path, stdin: str = "", cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        command = [self.enter, *map(str, words)]
        return subprocess.run(command, input=stdin, cwd=cwd, capture_output=True, text=True, timeout=COMMAND_SECONDS)

    def run(self, *words: str | Path, stdin: str = "", cwd: Path | None = None) -> str:
        """The output of a command that must succeed."""
        done = self.attempt(*words, stdin=stdin, cwd=cwd)
        assert done.returncode == 0, f"{shlex.join(map(str, words))}\n{done.stdout}{done.stderr}"
        return done.stdout

    def load(self, image: Path) -> None:
        self.run("ctr", "--namespace=k8s.io", "images", "import", image)


@contextlib.contextmanager
def started(directory: Path, image: Path) -> Iterator[Node]:
    """A node that is ready and has the image. `directory` is empty. Skips the test if this machine cannot run one."""
    if os.geteuid() != 0:
        skips.lacking("root")
    for name in ("containerd", "ctr", "runc", "ip", "iptables", "openssl", "unshare", "nsenter"):
        skips.program(name)
    plugins = next((one for one in CNI_PLUGINS if (one / "bridge").exists()), None) or skips.lacking("the CNI plugins")
    installed, node = programs.installed(), Node(directory, f"kvorum-kubelet-{os.getpid()}")
    _prepare(directory, settings.files(directory, node.cgroup, plugins))
    with _cgroups(node.cgroup) as groups, _Init(node, installed / "env/bin", groups) as init:
        init.start(settings.FIRST_COMMANDS)
        init.wait_for("ctr", "version")
        node.load(installed / "sandbox.tar")
        node.load(image)
        init.wait_for("kubectl", "get", "--raw=/readyz")
        init.start(settings.LATER_COMMANDS)
        node.run("kubectl", "create", "--filename", directory / "volumes.json")
        init.wait_for("kubectl", "wait", "--for=condition=Ready", f"node/{settings.NODE}", "--timeout=5s")
        init.wait_for("kubectl", "get", "serviceaccount/default")
        init.wait_for("getent", "hosts", "kubernetes.default.svc.cluster.local")
        yield node


def _prepare(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    (directory / "kubeconfig").chmod(0o600)
    for name in ("logs", "home", "tmp"):
        (directory / name).mkdir()
    for number in range(settings.VOLUMES):
        (directory / f"volumes/{number}/lost+found").mkdir(0o700, parents=True)  # as on a new ext4
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "api.key", "-out", "api.crt"]
    request += ["-subj", "/CN=kubernetes", "-addext", f"subjectAltName=IP:{ADDRESS}"]
    subprocess.run(request, cwd=directory, check=True, capture_output=True)


@contextlib.contextmanager
def _cgroups(name: str) -> Iterator[list[Path]]:
    """Create the cgroup `name` in every hierarchy. Yields its children for the processes that are not in pods."""
    mounts = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    places = [place for _, place, kind, *_ in mounts if kind in ("cgroup", "cgroup2")]
    first_places = {os.stat(place).st_dev: place for place in reversed(places)}  # booted machines mount them again
    tops = [Path(place, name) for place in first_places.values()]
    try:
        for group in (*tops, *(top / "system" for top in tops)):
            group.mkdir()
            for file in ("cpuset.cpus", "cpuset.mems"):  # with cgroup v1, a new cpuset is empty
                if (group / file).exists() and (group.parent / file).exists():
                    (group / file).write_text((group.parent / file).read_text())
        yield [top / "system" for top in tops]
    finally:
        eventually(lambda: _remove_cgroups(tops), what="the removal of the cgroups")


def _remove_cgroups(tops: list[Path]) -> bool:
    for top in tops:
        for path, _, _ in os.walk(top, topdown=False):
            os.rmdir(path)
    return True


class _Init:
    """The first process of the namespaces, during a `with` block."""

    def __init__(self, node: Node, binaries: Path, cgroups: list[Path]) -> None:
        self._node, self._cgroups = node, cgroups
        self._environment = {
            "PATH": f"{binaries}:{os.environ['PATH']}",
            "HOME": str(node.directory / "home"),
            "TMPDIR": str(node.directory / "tmp"),
            "KUBECONFIG": str(node.directory / "kubeconfig"),
        }

    def __enter__(self) -> _Init:
        directory = self._node.directory
        with (directory / "logs/init.log").open("wb") as log:
            self._process = subprocess.Popen(
                ["unshare", *NAMESPACES, "--fork", "--kill-child", "--mount-proc", "bash", "--norc"],
                cwd=directory,
                env=self._environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                start_new_session=True,
            )
        try:
            self._isolate()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._process.communicate()  # the shell ends with its input
        Path(self._node.enter).unlink(missing_ok=True)
        shutil.rmtree(self._node.directory / "volumes")

    def _isolate(self) -> None:
        joins = "".join(f"echo 0 > {group}/cgroup.procs\n" for group in self._cgroups)
        self._send(f"{ISOLATE}{joins}{KEEP_LOGS}echo isolated")
        assert self._process.stdout is not None
        assert self._process.stdout.readline() == "isolated\n", self._logs()
        (shell,) = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text().split()
        variables = shlex.join(f"{name}={value}" for name, value in self._environment.items())
        script = Path(self._node.enter)
        enter = f"nsenter --target={shell} {' '.join(NAMESPACES)}"
        script.write_text(f'#!/bin/sh\nexec {enter} env -i -C "$PWD" {variables} "${{@:-bash}}"\n')
        script.chmod(0o700)

    def _send(self, script: str) -> None:
        print(script, file=self._process.stdin, flush=True)

    def start(self, commands: Sequence[Sequence[str]]) -> None:
        for command in commands:
            self._send(
                f"({shlex.join(command)} || touch {command[0]}.failed) < /dev/null > logs/{command[0]}.log 2>&1 &"
            )

    def wait_for(self, *command: str) -> None:
        """Until the command succeeds."""

        def succeeds() -> bool:
            failed = [path.stem for path in self._node.directory.glob("*.failed")]
            assert not failed, self._logs(failed[0])
            return self._node.attempt(*command).returncode == 0

        eventually(succeeds, timeout=2 * HANG_SECONDS, what=f"`{shlex.join(command)}` in {self._node.directory}")

    def _logs(self, program: str = "init") -> str:
        return f"{program} has failed:\n" + (self._node.directory / f"logs/{program}.log").read_text()[-3000:]
