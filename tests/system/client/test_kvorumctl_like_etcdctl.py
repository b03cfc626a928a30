"""Both tools on both servers, through a client URL with TLS: the same output and exit codes as etcdctl 3.7's."""

from __future__ import annotations

import contextlib
import re
import shlex
import subprocess

import pytest

from tests import etcd_build
from tests.support import etcds
from tests.support.ctl import argument
from tests.support.tls_files import TlsFiles
from tests.system.client.ctl_sessions import SESSION, USERS
from tests.system.harness import tls
from tests.system.harness.commands import Printed, kvorumctl, normalized
from tests.timing import HANG_SECONDS

pytestmark = pytest.mark.soak

MAINTENANCE = [
    *("lease grant 600", "lease list", "lease revoke 1f", "lease timetolive 1f", "lease keep-alive --once 1f"),
    *("member list", "member remove 1f", "member promote 1f", "move-leader 1f", "alarm list", "alarm disarm"),
    *("endpoint status", "endpoint status --cluster", "endpoint hashkv --cluster", "endpoint health --cluster"),
    *("defrag", "defrag --cluster", "snapshot save saved.db", "lock name true", "lock name false"),
    *("get a --stream", "put a 1234567890 --max-request-bytes=5", "get a --max-recv-bytes=5"),
    *(
        "get a --cacert=missing.pem",
        "get a --cert= --key=",
        "get a --cacert=other/ca.pem",
        "endpoint health --cacert=other/ca.pem",
    ),
]
"""Their numbers differ between any two servers, and the texts of their errors between the tools."""


@contextlib.contextmanager
def server(kind, directory, files):
    if kind == "kvorum":
        with tls.kvorum(directory, tls.mutual(files)) as (_, port):
            yield f"https://127.0.0.1:{port}"
    else:
        program = etcd_build.program("etcd")
        with etcds.etcd(directory, settings=tls.mutual(files), scheme="https", program=program) as running:
            yield f"https://{running.endpoints[0]}"


def etcdctl(endpoint, *words, stdin):
    command = [etcd_build.program("etcdctl"), f"--endpoints={endpoint}", *words]
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=HANG_SECONDS)
    return Printed(done.returncode, normalized(done.stdout), normalized(done.stderr))


def comparable(line, printed):
    if line in MAINTENANCE:
        return printed.code, re.sub(r" *\b[\d.a-f]*\d[\d.a-f]*([mµ]?s| [kM]?B)?", "N", printed.out)
    return printed.code, printed.out, re.findall("^Error: .*", printed.err, re.M)


@pytest.mark.parametrize("kind", ["kvorum", "etcd"])
def test_both_tools_print_the_same(tmp_path, monkeypatch, kind):
    monkeypatch.chdir(tmp_path)
    files = TlsFiles(tmp_path / "files")
    TlsFiles(tmp_path / "other")
    certificate, key = files.issue("client", name="client")
    flags = [f"--cacert={files.ca_file}", f"--cert={certificate}", f"--key={key}"]
    differences = []
    with server(kind, tmp_path / "a", files) as first, server(kind, tmp_path / "b", files) as second:
        for step in (*SESSION, *USERS, *MAINTENANCE):
            line, stdin = step if isinstance(step, tuple) else (step, b"")
            if line in ("watch a -w table", "get a -w protobuf"):  # etcdctl would wait; the bytes have the IDs
                continue
            words = [*flags, *map(argument, shlex.split(line.replace("\\", "\\\\")))]
            theirs, ours = etcdctl(first, *words, stdin=stdin), kvorumctl(second, *words, stdin=stdin)
            if comparable(line, ours) != comparable(line, theirs):
                differences.append(f"{line}\n  etcdctl   {theirs}\n  kvorumctl {ours}")
    assert not differences, "\n".join(differences)
