"""Runs the image of `make image` under Podman, in network namespaces of the test's own."""

import contextlib
import json
import os
import shutil
import subprocess

from tests import skips
from tests.system.harness.cluster import eventually
from tests.system.harness.network import Network, NoNamespaces
from tests.system.harness.packages import built
from tests.timing import HANG_SECONDS

IMAGE = "localhost/kvorum"
ULIMITS = {"nofile": 4096, "nproc": 4096}
LIMITS = [f"--ulimit={name}={count}" for name, count in ULIMITS.items()]


class Podman:
    """With storage of its own. It runs in the last namespace, so its bridge and its published ports are there."""

    def __init__(self, directory, network):
        self.network, self.address = network, network.host(3)
        places = [f"--{name}={directory}/{name}" for name in ("root", "runroot", "tmpdir", "network-config-dir")]
        options = ["--runtime=runc", "--storage-driver=vfs", "--cgroup-manager=cgroupfs", "--events-backend=none"]
        self._directory = directory
        self._command = ["nsenter", f"--net={self.namespace(3)}", "podman", *places, *options]

    def namespace(self, node):
        return f"/run/netns/{self.network.inside(node)[-1]}"

    def attempt(self, command, *words):
        words = [command, *LIMITS * (command == "run"), *words]
        return subprocess.run([*self._command, *words], capture_output=True, text=True, timeout=120)

    def __call__(self, *words):
        done = self.attempt(*words)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    @contextlib.contextmanager
    def docker_api(self):
        """Serve Docker's API, and yield the value for DOCKER_HOST."""
        socket = self._directory / "api"
        settings = self._directory / "containers.conf"
        limits = [f"{name}={count}:{count}" for name, count in ULIMITS.items()]
        # By default, the monitor of an `exec` would outlive the test by minutes.
        settings.write_text(
            f"[containers]\ndefault_ulimits = {json.dumps(limits)}\n[engine]\nexit_command_delay = 30\n"
        )
        command = [*self._command, "system", "service", "--time=0", f"unix://{socket}"]
        with subprocess.Popen(command, env={**os.environ, "CONTAINERS_CONF": str(settings)}) as service:
            try:
                eventually(socket.exists, what="Podman listens")
                yield f"unix://{socket}"
            finally:
                service.terminate()

    def wait_for(self, name, *check):
        try:
            eventually(
                lambda: self.attempt("exec", name, *check).returncode == 0,
                timeout=2 * HANG_SECONDS,
                what=f"{name} is healthy",
            )
        finally:
            print(self.attempt("logs", name).stderr[-3000:])

    def stop(self, *names):
        self("stop", "--time=30", *names)
        assert [one["State"]["ExitCode"] for one in json.loads(self("inspect", *names))] == [0] * len(names)


@contextlib.contextmanager
def loaded(tmp_path_factory):
    """A `Podman` that has the image. Skips the test if this machine cannot run it."""
    if shutil.which("podman") is None:
        skips.lacking("podman")
    try:
        network = Network(4)
    except NoNamespaces as reason:
        skips.lacking(str(reason))
    directory = tmp_path_factory.mktemp("pod")
    with contextlib.closing(network):
        subprocess.run([*network.inside(3), "ip", "route", "add", "default", "dev", "eth0"], check=True)
        found = Podman(directory, network)
        try:
            found("load", "--input", built("image"))
            yield found
        finally:
            found("rm", "--all", "--force", "--volumes", "--time=0")
            shutil.rmtree(directory)
