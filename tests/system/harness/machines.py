"""Debian machines with nothing but Python on them, to install the packages on.

Each has its own files, systemd, processes and network, in Linux namespaces. Its files are an overlay over a directory
that debootstrap makes once, below build/. This needs root, debootstrap and Debian's packages.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests import skips
from tests.conftest import slowness
from tests.system.harness.cluster import eventually
from tests.system.harness.network import Network
from tests.system.realclients.installs import kept

DEBIAN = ["--variant=minbase", "--include=systemd,systemd-sysv,python3.11,iproute2", "bookworm"]
MIRROR = "http://deb.debian.org/debian"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

BOOT = """
set -e
mount -t tmpfs tmpfs "$own"
mkdir "$own/upper" "$own/work" "$own/root"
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
pivot_root . mnt
umount -l /mnt
exec env -i container=test PATH="$PATH" /lib/systemd/systemd
"""


def _debian() -> Path:
    """The files of a machine that has never booted."""
    if os.geteuid() != 0:
        skips.lacking("root")
    if shutil.which("debootstrap") is None:
        skips.lacking("debootstrap")

    def install(home: Path) -> None:
        shutil.rmtree(home / "root", ignore_errors=True)
        subprocess.run(["debootstrap", *DEBIAN, home / "root", MIRROR], check=True, stdout=subprocess.DEVNULL)

    return kept("debian", repr(DEBIAN), install) / "root"


class Machine:
    """A machine that has booted."""

    def __init__(self, network: Network, number: int, cgroup: Path) -> None:
        self.address = network.host(number)
        self._own = tempfile.mkdtemp(prefix="machine-")
        enter = ["sh", "-c", f'echo $$ > "{cgroup}/cgroup.procs" && exec "$@"', "sh"]
        spaces = ["unshare", "--mount", "--uts", "--ipc", "--pid", "--cgroup", "--fork", "--kill-child"]
        self._process = subprocess.Popen(
            [*enter, *network.inside(number), *spaces, "sh", "-c", BOOT],
            env={"PATH": PATH, "own": self._own, "base": str(_debian())},
            stdin=subprocess.DEVNULL,
        )
        eventually(self._booted, what="a machine has booted")

    def _init(self) -> str:
        with open(f"/proc/{self._process.pid}/task/{self._process.pid}/children", encoding="ascii") as file:
            return file.read().strip()

    def _booted(self) -> bool:
        assert self._process.poll() is None, "the machine went down"
        return self._enter("systemctl is-system-running").stdout.strip() in ("running", "degraded")

    def _enter(self, command: str, stdin: bytes | None = None) -> subprocess.CompletedProcess[str]:
        spaces = ["nsenter", f"--target={self._init()}", "--all", "--root", "--wd"]
        done = subprocess.run(
            [*spaces, "sh", "-ec", command],
            env={"PATH": PATH, "HOME": "/root"},
            input=stdin or b"",
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=120 * slowness(),
            check=False,
        )
        return subprocess.CompletedProcess(done.args, done.returncode, done.stdout.decode())

    def run(self, command: str) -> str:
        """Run a command as root. Returns what it prints."""
        done = self._enter(command)
        assert done.returncode == 0, f"{command}: {done.stdout}"
        return done.stdout

    def copy(self, source: Path, target: str) -> None:
        """Copy a file or directory to the machine."""
        packed = subprocess.run(["tar", "-C", source.parent, "-c", source.name], stdout=subprocess.PIPE, check=True)
        command = f"mkdir /var/tmp/copy; cd /var/tmp/copy; tar -x; mv * {target}; cd ..; rmdir copy"
        done = self._enter(command, packed.stdout)
        assert done.returncode == 0, done.stdout

    def write(self, path: str, text: str) -> None:
        done = self._enter(f"mkdir -p $(dirname {path}); cat > {path}", text.encode())
        assert done.returncode == 0, done.stdout

    def state(self, unit: str) -> str:
        """`active`, `activating`, `failed` ..."""
        return self._enter(f"systemctl is-active {unit}").stdout.strip()

    def pid(self, unit: str) -> int:
        """The main process of a service."""
        return int(self.run(f"systemctl show --property=MainPID --value {unit}"))

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        os.rmdir(self._own)


@contextmanager
def booted(count: int) -> Iterator[list[Machine]]:
    """So many machines in one network."""
    with ExitStack() as stack:
        network = Network(count)
        stack.callback(network.close)
        cgroups = Path(tempfile.mkdtemp(prefix="cgroups-"))
        stack.callback(cgroups.rmdir)
        subprocess.run(["mount", "-t", "cgroup2", "cgroup2", cgroups], check=True)
        stack.callback(subprocess.run, ["umount", cgroups], check=True)
        machines = []
        for number in range(count):
            cgroup = cgroups / f"{cgroups.name}-{number}"
            cgroup.mkdir()
            stack.callback(_remove, cgroup)
            machines.append(Machine(network, number, cgroup))
            stack.callback(machines[-1].close)
        yield machines


def _remove(cgroup: Path) -> None:
    """Its processes were killed, and end soon."""

    def removed() -> bool:
        with suppress(OSError):
            for directory, _, _ in os.walk(cgroup, topdown=False):
                os.rmdir(directory)
        return not cgroup.exists()

    eventually(removed, what="the processes of a machine have ended")
