"""`lock`, `elect` and `watch -- COMMAND` under signals, and what their commands inherit."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest

import kvorum
from tests.conftest import environment
from tests.support.children import Child
from tests.system.harness.cluster import ROOT, Cluster, eventually
from tests.system.harness.commands import kvorumctl_command
from tests.timing import HANG_SECONDS

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("jobs"), nodes=1, shared=True) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with kvorum.client(cluster.endpoints, timeout=HANG_SECONDS) as client:
        yield client


@contextmanager
def started(cluster, *words, launcher=()) -> Iterator[subprocess.Popen[str]]:
    """kvorumctl in a process group of its own. Its descriptor 3 is a copy of its standard input."""
    shell = ["env", "--default-signal", *launcher, "sh", "-c", 'exec "$@" 3<&0', "sh"]
    command = [*shell, *kvorumctl_command(cluster.endpoint(0), *words)]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with Child(command, cwd=ROOT, env=environment(), text=True, start_new_session=True, **pipes) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def outcome(process, typed="\n"):
    out, err = process.communicate(typed, HANG_SECONDS)
    return process.returncode, out, err


def contenders(client, name):
    return client.get_prefix_response(f"{name}/", count_only=True).count


def test_signals_to_lock_alone_end_neither_the_job_nor_the_lock(cluster, client):
    with started(cluster, "lock", "alone", "--", "sh", "-c", "echo begun; read line <&3; exit 7") as process:
        assert process.stdout.readline() == "begun\n"
        for number in SIGNALS:
            process.send_signal(number)
        with pytest.raises(TimeoutError):
            client.lock("alone").take(0.3)
        assert outcome(process) == (7, "", "Error: exit status 7\n")
    assert contenders(client, "alone") == 0


@pytest.mark.parametrize("number", SIGNALS[:3])
def test_a_job_cleans_up_under_the_lock_after_a_signal_to_the_group(cluster, client, number):
    job = "trap 'echo cleaning; read line <&3; exit 7' INT TERM HUP; echo begun; while :; do sleep 0.05; done"
    with started(cluster, "lock", "group", "--", "sh", "-c", job) as process:
        assert process.stdout.readline() == "begun\n"
        os.killpg(process.pid, number)
        assert process.stdout.readline() == "cleaning\n"
        assert contenders(client, "group") == 1
        assert outcome(process)[0] == 7
    assert contenders(client, "group") == 0


def test_a_job_under_nohup_survives_a_hangup(cluster):
    job = "kill -HUP 0; echo alive"
    with started(cluster, "lock", "nohup", "--", "sh", "-c", job, launcher=["nohup"]) as process:
        assert outcome(process) == (0, "alive\n", "")


@pytest.mark.parametrize(
    ("words", "number"), [("lock busy echo ran", signal.SIGTERM), ("elect busy ada", signal.SIGINT)]
)
def test_an_interrupted_wait_fails_and_leaves_the_queue(cluster, client, words, number):
    with client.lock("busy").take(), started(cluster, *words.split()) as process:
        eventually(lambda: contenders(client, "busy") == 2, what="the command waits")
        process.send_signal(number)
        assert outcome(process) == (1, "", "Error: context canceled\n")
        assert contenders(client, "busy") == 1


def test_a_job_that_has_lost_its_lock_is_no_success(cluster, client):
    with started(cluster, "lock", "lost", "--", "sh", "-c", "echo $ETCD_LOCK_KEY; read line <&3; echo end") as process:
        client.revoke_lease(client.get(process.stdout.readline().strip())[1].lease_id)
        code, out, err = outcome(process)
    assert (code, out) == (1, "end\n")
    assert err.endswith("Error: the lock was lost before the command ended\n")


def test_a_job_gets_no_input_and_only_the_inherited_descriptors(cluster):
    with started(cluster, "lock", "input", "--", "sh", "-c", "cat; ls /proc/$$/fd; cat <&3") as process:
        assert outcome(process, "typed\n") == (0, "0\n1\n2\n3\ntyped\n", "")


def test_an_interrupted_watch_lets_its_command_finish(cluster, client):
    revision = client.put("watched", "1").header.revision
    job = "cat; echo begun; read line <&3; echo $line"
    with started(cluster, "watch", "watched", f"--rev={revision}", "--", "sh", "-c", job) as process:
        assert [process.stdout.readline() for _ in range(4)] == ["PUT\n", "watched\n", "1\n", "begun\n"]
        process.send_signal(signal.SIGINT)
        assert process.wait(HANG_SECONDS) == 130
        assert outcome(process, "finished\n")[1] == "finished\n"
