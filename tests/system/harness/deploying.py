"""An operator who runs the playbook against booted machines, and a client that writes meanwhile."""

import hashlib
import os
import re
import select
import shlex
import shutil
import signal
import subprocess
import termios
import threading
import time
from contextlib import contextmanager
from pathlib import Path

import yaml

import kvorum
from tests.support.installs import kept
from tests.system.harness.machines import admit

ROOT = Path(__file__).parents[3]


class Operator:
    def __init__(self, machines, directory, package):
        self.machines, self.directory, self.package = machines, directory, package
        self.ssh_config = admit(machines, directory)
        self.inventory, self.secrets = directory / "hosts.yml", directory / ".hosts.secrets"
        self.members, self.monitoring, self.variables = list(machines[:3]), [], {}

    def start(self, *options, text=None, script=ROOT / "ops/deploy.sh", terminal=None, **variables):
        """Write the inventory, or `text` instead, and start `make deploy`'s script. Without a terminal, a recovery is
        confirmed in advance."""
        groups = {"kvorum": self.members, "kvorum_monitoring": self.monitoring}
        hosts = {group: {"hosts": {one.name: None for one in its}} for group, its in groups.items() if its}
        described = yaml.safe_dump({"all": {"children": hosts, "vars": self.variables}}, sort_keys=False)
        self.inventory.write_text(text or described)
        # Ansible's own path depends only on a host's name, which the machines of another test have, too.
        shared = ["-oControlMaster=auto", "-oControlPersist=10", f"-oControlPath=/tmp/kvorum-ssh-{os.getpid()}-%C"]
        environment = {
            "PACKAGE": str(self.package),
            "ANSIBLE_SSH_ARGS": shlex.join(["-F", str(self.ssh_config), *shared]),
            "ANSIBLE_HOME": str(self.directory / "ansible"),
        }
        if not terminal and variables.keys() & {"RESTORE", "SURVIVOR", "FROM_ETCD"}:
            environment["CONFIRM"] = "hosts"
        return subprocess.Popen(
            [*(["setsid", "--ctty"] if terminal else []), script, self.inventory, *options],
            env=os.environ | environment | variables,
            stdin=terminal or subprocess.DEVNULL,
            stdout=terminal or subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=not terminal,
        )

    def deploy(self, *options, fails=False, **variables):
        """Returns the output, with single spaces for all white space."""
        process = self.start(*options, **variables)
        output = process.communicate(timeout=1200)[0]
        print(output if len(output) < 20_000 else output[-3000:])
        assert (process.returncode != 0) == fails, output[-5000:]
        assert "PRIVATE KEY" not in output
        assert "secret-key =" not in output
        assert all(path.read_text().strip() not in output for path in self.secrets.glob("clients/*/password"))
        return " ".join(output.split())

    def answer(self, text, *, fails=False, **variables):
        """Like `deploy`, at a terminal, where `text` is typed at the question."""
        keyboard, terminal = os.openpty()
        process, output = self.start(terminal=terminal, ANSIBLE_NOCOLOR="1", **variables), b""
        while process.poll() is None or select.select([keyboard], [], [], 0)[0]:
            if select.select([keyboard], [], [], 0.2)[0]:
                output += os.read(keyboard, 1 << 16)
            elif text and b"type the name" in output and not termios.tcgetattr(terminal)[3] & termios.ICANON:
                time.sleep(1)  # Ansible discards what is typed before it reads
                os.write(keyboard, text.encode() + b"\r")
                text = ""
        os.close(keyboard)
        os.close(terminal)
        print(output.decode())
        assert not text, "there was no question"
        assert (process.returncode != 0) == fails
        return " ".join(output.decode().split())

    def shell(self, command, user="root"):
        """Run a command on the controller, with a user's environment file."""
        script = f". {shlex.quote(str(self.secrets / 'clients' / user / 'env'))}; {command}"
        path = f"{ROOT}/.venv/bin:{os.environ['PATH']}"
        return subprocess.run(
            ["sh", "-ec", script], env=os.environ | {"PATH": path}, capture_output=True, text=True, timeout=120
        )

    def client(self, user="root"):
        lines = (self.secrets / "clients" / user / "env").read_text().splitlines()
        values = dict(shlex.split(line)[1].split("=", 1) for line in lines if line.startswith("export "))
        name, _, password = values.get("KVORUMCTL_USER", "").partition(":")
        return kvorum.Client(
            values["KVORUMCTL_ENDPOINTS"],
            timeout=30,
            user=name or None,
            password=password or None,
            curve_server_key=values.get("KVORUMCTL_CURVE_SERVER_KEY"),
            curve_client_key=values.get("KVORUMCTL_CURVE_CLIENT_KEY"),
        )

    def starts(self):
        """Something that changes with each start of a member."""
        return [one.run("systemctl show --property=InvocationID --value kvorum") for one in self.members]

    def check_healthy(self):
        with self.client() as client:
            members = client.members
        urls = sorted(url.partition("://")[2] for one in members for url in one.peer_urls)
        assert urls == sorted(f"{one.address}:2380" for one in self.members)
        assert not any(one.is_learner for one in members)
        done = self.shell("kvorumctl endpoint health --cluster")
        assert done.returncode == 0, done.stdout + done.stderr
        assert all(one.run("systemctl is-enabled kvorum").strip() == "enabled" for one in self.members)


def interrupt(operator, at, **variables):
    """Kill the controller's processes while the hosts execute the step whose description contains `at`."""
    process, output = operator.start(**variables), []
    assert any(output.append(line) or at in line for line in process.stdout), f"no {at!r} in: {''.join(output)}"
    time.sleep(2)
    os.killpg(process.pid, signal.SIGKILL)
    process.communicate()


def undo_options(output):
    """Those of the command that a recovery has printed."""
    return printed_options(output, "To undo it")


def printed_options(output, after):
    """Those of the first command that follows the text `after`."""
    command = re.search(rf"{after}.*? run: make deploy((?: [A-Z_]+=(?:'[^']*'|\S+))+)", output)[1]
    options = dict(word.split("=", 1) for word in shlex.split(command))
    del options["INVENTORY"]
    return options


def restarted(output):
    return re.findall(r"(host\d): restart", output)


@contextmanager
def writing(client):
    """No write may fail, and each must be applied once."""
    stop, errors, count = threading.Event(), [], 0

    def write():
        nonlocal count
        while not stop.wait(0.1):
            try:
                client.put("/app/counter", "x")
                count += 1
            except kvorum.errors.KvorumError as error:
                errors.append(error)

    with client:
        client.delete("/app/counter")
        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()
        assert errors == []
        assert client.get("/app/counter")[1].version == count > 0


def offer_prometheus(machine):
    """The machines reach no mirror, so this one gets a repository with Debian's Prometheus and what that needs."""

    def download(home):
        (home / "status").write_text(machine.run("cat /var/lib/dpkg/status"))
        shutil.rmtree(home / "repository", ignore_errors=True)
        (home / "repository").mkdir()
        options = ["-o", f"Dir::State::status={home}/status", "-o", "Dir::Cache::pkgcache=", "--no-install-recommends"]
        plan = subprocess.check_output(["apt-get", "--simulate", *options, "install", "prometheus"], text=True)
        names = [line.split()[1] for line in plan.splitlines() if line.startswith("Inst ")]
        subprocess.run(["apt-get", "-qq", "download", *names], cwd=home / "repository", check=True)
        entries = []
        for number, path in enumerate(sorted((home / "repository").glob("*_*.deb"))):
            path = path.rename(path.with_name(f"{number}.deb"))
            fields = subprocess.check_output(["dpkg-deb", "--field", path], text=True)
            checksum = hashlib.sha256(path.read_bytes()).hexdigest()
            entries.append(f"{fields}Filename: ./{path.name}\nSize: {path.stat().st_size}\nSHA256: {checksum}\n")
        (home / "repository/Packages").write_text("\n".join(entries))

    machine.copy(kept("prometheus-packages", "prometheus", download) / "repository", "/srv/repository")
    machine.write("/etc/apt/sources.list", "deb [trusted=yes] file:/srv/repository ./\n")


def claim_release(machine, version):
    """Restart the machine's member with its files changed, so that it claims to be the release `version`."""
    machine.run(f"""cd /opt/kvorum/current
        sed -i 's/"version": ".*"/"version": "{version}"/' release.json
        cd lib/python*/site-packages/kvorum_server/kvorum
        echo '__version__ = "{version}"' >> __init__.py
        rm __pycache__/__init__.*
        systemctl restart kvorum""")
