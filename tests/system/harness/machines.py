"""Debian machines with nothing but Python, sshd and sudo on them, to install the packages on.

Each has its own files, systemd, processes and network, in Linux namespaces. Its files are an overlay over a directory
that debootstrap makes once, below build/. This needs root, debootstrap and Debian's packages.

The tests reach the machines' addresses directly, so they can be a controller or a client. The machines know each other
as host1, host2 ..., and so does the configuration that `admit` writes for ssh.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests import skips
from tests.support.installs import kept
from tests.system.harness.cluster import eventually
from tests.system.harness.network import Network
from tests.timing import HANG_SECONDS

PACKAGES = "systemd,systemd-sysv,iproute2,openssh-server,python3,sudo"
DEBIAN_11, DEBIAN_12, DEBIAN_13 = SUITES = "bullseye", "bookworm", "trixie"
"""Debian 11 has Python 3.9 and glibc 2.31."""
ADMIN = "admin"
"""The user that `admit` creates."""
MIRROR = "http://deb.debian.org/debian"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

BOOT = """
set -e
mkdir -p "$own/upper" "$own/work" "$own/root"
mount -t overlay -o "lowerdir=$base,upperdir=$own/upper,workdir=$own/work" overlay "$own/root"
cd "$own/root"
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; do touch dev/$device; mount --bind /dev/$device dev/$device; done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
echo "$name" > etc/hostname
echo "$name" > proc/sys/kernel/hostname
pivot_root . mnt
umount -l /mnt
exec env -i container=test PATH="$PATH" /lib/systemd/systemd
"""


def debian(suite: str) -> Path:
    """The files of a machine that has never booted."""
    if os.geteuid() != 0:
        skips.lacking("root")
    if shutil.which("debootstrap") is None:
        skips.lacking("debootstrap")

    options = ["--variant=minbase", f"--include={PACKAGES}", suite]

    def install(home: Path) -> None:
        shutil.rmtree(home / "root", ignore_errors=True)
        subprocess.run(["debootstrap", *options, home / "root", MIRROR], check=True, stdout=subprocess.DEVNULL)

    return kept(f"debian-{suite}", repr(options), install) / "root"


def debians() -> None:
    for suite in SUITES:
        debian(suite)


class Machine:
    """A machine whose files are in `disk`. They outlast `power_off` and `reboot`."""

    def __init__(self, network: Network, number: int, cgroup: Path, disk: Path, suite: str) -> None:
        self.name, self.address = f"host{number + 1}", network.host(number)
        self._inside, self._cgroup, self._disk, self._base = network.inside(number), cgroup, disk, debian(suite)

    def power_on(self) -> None:
        """Boot the machine. Its services may still be starting when this returns."""
        environment = {"PATH": PATH, "own": str(self._disk), "base": str(self._base), "name": self.name}
        self._cgroup.mkdir()
        enter = ["sh", "-c", f'echo $$ > "{self._cgroup}/cgroup.procs" && exec "$@"', "sh"]
        spaces = ["unshare", "--mount", "--uts", "--ipc", "--pid", "--cgroup", "--fork", "--kill-child"]
        self._process = subprocess.Popen(
            [*enter, *self._inside, *spaces, "sh", "-c", BOOT], env=environment, stdin=subprocess.DEVNULL
        )
        eventually(self._booted, what="a machine has booted")

    def power_off(self) -> None:
        """Kill all its processes at once. Its address then refuses connections."""
        if self._cgroup.exists():
            self._process.kill()
            self._process.wait()
            _remove(self._cgroup)

    def reboot(self) -> None:
        """Stop the services in order, and boot again."""
        os.kill(int(self._init()), signal.SIGRTMIN + 4)  # what `systemctl poweroff` does
        self._process.wait(4 * HANG_SECONDS)
        self.power_off()
        self.power_on()

    def _init(self) -> str:
        with open(f"/proc/{self._process.pid}/task/{self._process.pid}/children", encoding="ascii") as file:
            return file.read().strip()

    def _booted(self) -> bool:
        assert self._process.poll() is None, "the machine went down"
        # A member without a quorum delays the end of the boot, so this does not wait for that.
        return (
            self.attempt("test -d /run/systemd/system; systemctl is-active ssh; test ! -e /run/nologin").returncode == 0
        )

    def attempt(self, command: str, stdin: bytes | None = None) -> subprocess.CompletedProcess[str]:
        """Run a command as root, which may fail. `stdout` has its errors, too."""
        spaces = ["nsenter", f"--target={self._init()}", "--all", "--root", "--wd"]
        done = subprocess.run(
            [*spaces, "sh", "-ec", command],
            env={"PATH": PATH, "HOME": "/root"},
            input=stdin or b"",
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=4 * HANG_SECONDS,
            check=False,
        )
        return subprocess.CompletedProcess(done.args, done.returncode, done.stdout.decode())

    def run(self, command: str) -> str:
        """Run a command as root. Returns what it prints."""
        done = self.attempt(command)
        assert done.returncode == 0, f"{command}: {done.stdout}"
        return done.stdout

    def copy(self, source: Path, target: str) -> None:
        """Copy a file or directory to the machine."""
        tar: list[str | Path] = ["tar", "--exclude=node_modules", "-C", source.parent, "-c", source.name]
        packed = subprocess.run(tar, stdout=subprocess.PIPE, check=True)
        command = f"mkdir /var/tmp/copy; cd /var/tmp/copy; tar -x; mv * {target}; cd ..; rmdir copy"
        done = self.attempt(command, packed.stdout)
        assert done.returncode == 0, done.stdout

    def write(self, path: str, text: str) -> None:
        done = self.attempt(f"mkdir -p $(dirname {path}); cat > {path}", text.encode())
        assert done.returncode == 0, done.stdout

    def state(self, unit: str) -> str:
        """`active`, `activating`, `failed` ..."""
        return self.attempt(f"systemctl is-active {unit}").stdout.strip()

    def await_release(self, unit: str, version: str) -> None:
        """Wait until the unit runs the files of that release."""
        eventually(
            lambda: f"/releases/{version}" in self.attempt(f"readlink /proc/{self.pid(unit)}/exe").stdout,
            what=f"{unit} of {version} on {self.name}",
        )

    def pid(self, unit: str) -> int:
        """The main process of a service."""
        return int(self.run(f"systemctl show --property=MainPID --value {unit}"))


@contextmanager
def booted(count: int, suites: Sequence[str] = (DEBIAN_12,)) -> Iterator[list[Machine]]:
    """So many machines in one network, which take these systems in turn."""
    with ExitStack() as stack:
        network = Network(count)
        stack.callback(network.close)
        cgroups = Path(tempfile.mkdtemp(prefix="cgroups-"))
        stack.callback(cgroups.rmdir)
        subprocess.run(["mount", "-t", "cgroup2", "cgroup2", cgroups], check=True)
        stack.callback(subprocess.run, ["umount", cgroups], check=True)
        disks = Path(tempfile.mkdtemp(prefix="machines-"))
        stack.callback(disks.rmdir)
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", disks], check=True)
        stack.callback(subprocess.run, ["umount", disks], check=True)
        machines = [
            Machine(network, n, cgroups / f"{cgroups.name}-{n}", disks / str(n), suites[n % len(suites)])
            for n in range(count)
        ]
        hosts = "127.0.0.1 localhost\n" + "".join(f"{machine.address} {machine.name}\n" for machine in machines)
        for machine in machines:
            stack.callback(machine.power_off)
            machine.power_on()
            machine.write("/etc/hosts", hosts)
        yield machines


def admit(machines: list[Machine], directory: Path) -> Path:
    """Let a new key log in as ADMIN, who may use sudo, and as root. Returns a configuration file for `ssh -F`."""
    key, known, config = (directory / name for name in ("id_ed25519", "known_hosts", "ssh_config"))
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    for machine in machines:
        machine.run(f"useradd --create-home --shell /bin/bash {ADMIN}")
        machine.write(f"/etc/sudoers.d/{ADMIN}", f"{ADMIN} ALL=(ALL) NOPASSWD: ALL\n")
        for home in ("/root", f"/home/{ADMIN}"):
            machine.write(f"{home}/.ssh/authorized_keys", key.with_suffix(".pub").read_text())
    known.write_text("".join(f"{one.address} {one.run('cat /etc/ssh/ssh_host_ed25519_key.pub')}" for one in machines))
    names = "".join(f"Host {machine.name}\n  HostName {machine.address}\n" for machine in machines)
    options = f"User {ADMIN}", f'IdentityFile "{key}"', "IdentitiesOnly yes", f'UserKnownHostsFile "{known}"'
    config.write_text(names + "Host *\n" + "".join(f"  {option}\n" for option in options))
    return config


def _remove(cgroup: Path) -> None:
    """Its processes were killed, and end soon."""

    def removed() -> bool:
        with suppress(OSError):
            for directory, _, _ in os.walk(cgroup, topdown=False):
                os.rmdir(directory)
        return not cgroup.exists()

    eventually(removed, what="the processes of a machine have ended")
