"""The archive of `make dist`, unpacked by an ordinary user on a machine whose own Python is in the way."""

import json
import re
import shlex
import time

import pytest

from cluster.certificates import issuing
from ops.release.places import PYTHON
from tests.system.harness.cluster import eventually
from tests.system.harness.machines import DEBIAN_11, booted
from tests.system.harness.packages import built

pytestmark = [pytest.mark.soak, pytest.mark.machine]

HOME = "/home/ada/my programs/käse"
HOSTILE = "PYTHONHOME=/nowhere PYTHONPATH=/home/ada/shadow LD_LIBRARY_PATH=/home/ada/shadow LC_ALL=xx_XX"


@pytest.fixture(scope="module")
def machine():
    with booted(1, [DEBIAN_11]) as (one,):
        one.copy(built("dist"), "/var/tmp/kvorum.tar.gz")
        for folder in ("shadow", f".local/lib/python{PYTHON}/site-packages"):
            one.write(f"/home/ada/{folder}/rocksdict.py", "raise SystemExit('a package of the host was imported')")
        one.write("/home/ada/shadow/libssl.so.3", "not a library")
        one.run("useradd ada; chown -R ada /home/ada")
        one.run(as_ada(f"mkdir -p '{HOME}'; tar -xf /var/tmp/kvorum.tar.gz -C '{HOME}' --strip-components=1"))
        one.run(as_ada(f"mkdir bin; ln -s '{HOME}/bin/kvorum' '{HOME}/bin/kvorumctl' bin; chmod -R a-w '{HOME}'"))
        yield one


def as_ada(command):
    return "runuser -u ada -- sh -ec " + shlex.quote(f"cd /home/ada; {command}")


def test_it_serves_with_nothing_but_glibc_from_the_host(machine):
    machine.run(as_ada(f"{HOSTILE} bin/kvorum node --data-dir data > log 2>&1 &"))
    eventually(lambda: "ready to serve" in machine.run("cat /home/ada/log"), what="the node serves")
    assert machine.run(as_ada(f"{HOSTILE} bin/kvorumctl put a b; bin/kvorumctl get a")) == "OK\na\nb\n"
    assert "SSL" not in machine.run(as_ada("bin/kvorumctl lock a -- env"))
    assert machine.run(f"ls '{HOME}/bin'").split() == ["kvorum", "kvorumctl"], "in PATH, it hides no other program"
    assert "running compiled" in machine.run("cat /home/ada/log")
    pids = json.loads(machine.run("cat /home/ada/data/pids.json"))
    maps = "".join(machine.run(f"cat /proc/{pids[name]}/maps") for name in ("raft", "apply", "watch", "gateway"))
    assert f"{HOME}/lib/libssl.so.3" in maps
    of_host = set(re.findall(r" /(?:usr/)?lib\S*/(\w+)\S*\.so", maps))
    assert of_host <= {"ld", "libc", "libdl", "libm", "libpthread", "librt", "libutil", "libresolv", "libnss_files"}


def test_it_trusts_the_cas_of_the_host(machine):
    ca = issuing.make_ca("of this host", time.time())
    machine.write("/etc/ssl/certs/ca-certificates.crt", ca.certificate.decode())
    program = """import ssl, botocore.httpsession
print(ssl.create_default_context().get_ca_certs()[0]["subject"])
print(botocore.httpsession.get_cert_path(True))"""
    printed = machine.run(f"'{HOME}/libexec/python' -c {shlex.quote(program)}")
    assert "of this host" in printed
    assert "/etc/ssl/certs/ca-certificates.crt" in printed


def test_it_lists_its_components(machine):
    rows = re.findall(
        r"^\| (\S+) \| \d\S* \| [^|]+ \| [^|]+ \| (\S*) \|$", machine.run(f"cat '{HOME}/COMPONENTS.txt'"), re.M
    )
    assert {"python", "openssl", "libnghttp2", "libstdcxx", "rocksdict", "pyzmq", "kvorum"} <= dict(rows).keys()
    machine.run(f"cd '{HOME}'; ls {' '.join(place for _, place in rows)}")


def test_the_installer_changes_nothing_without_root(machine):
    assert "run it as root" in machine.attempt(as_ada(f"'{HOME}/install'")).stdout
    assert "/opt/kvorum/current" in machine.run(as_ada(f"'{HOME}/install' --dry-run"))
    assert machine.run("ls -A /opt") == ""
