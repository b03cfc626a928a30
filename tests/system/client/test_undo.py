"""diff and undo on a real node: the manual's commands, the prompt, permissions, interruptions and backups."""

from __future__ import annotations

import asyncio
import json
import os
import pty
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
import kvorum.aio
from kvorum import errors, txn
from kvorum.ctl.base import plans
from kvorum.undo import Conflict
from tests.kvorum._shared.backup.archived import Archived
from tests.kvorum.undo.world import is_write
from tests.support import manual
from tests.support.children import Child
from tests.system.harness.cluster import ROOT, Cluster, eventually
from tests.system.harness.commands import Printed, kvorumctl, kvorumctl_command
from tests.timing import HANG_SECONDS

OPERATIONS, REQUEST_BYTES = 8, 4000


class Node:
    def __init__(self, cluster: Cluster, client: kvorum.Client) -> None:
        self.cluster, self.client, self.endpoint = cluster, client, cluster.endpoint(0)

    def ctl(self, line: str) -> Printed:
        return kvorumctl(self.endpoint, "--command-timeout=30s", *shlex.split(line))

    def command(self, line: str) -> list[str]:
        return kvorumctl_command(self.endpoint, *shlex.split(line))

    def fill_and_delete(self, prefix: str, count: int, step: int = OPERATIONS) -> int:
        """Returns the revision before the deletion."""
        for first in range(0, count, step):
            numbers = range(first, min(first + step, count))
            self.client.transaction(success=[txn.put(f"{prefix}{number:06}", str(number)) for number in numbers])
        return self.client.delete_prefix(prefix).header.revision - 1

    def count(self, prefix: str) -> int:
        return self.client.get_prefix_response(prefix, count_only=True).count


@pytest.fixture(autouse=True)
def state_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path / "state" / "kvorum"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    settings = {"max-txn-ops": str(OPERATIONS), "max-request-bytes": str(REQUEST_BYTES)}
    with (
        Cluster(tmp_path_factory.mktemp("undo"), nodes=1, settings=settings, shared=True) as cluster,
        kvorum.client(cluster.endpoints, timeout=30) as client,
    ):
        yield Node(cluster, client)


def test_the_commands_of_the_manual(tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster", nodes=1) as cluster:
        for title in ("What changed", "Undo"):
            printed = [kvorumctl(cluster.endpoint(0), *shlex.split(line)[1:]) for line in manual.commands(title)]
            assert {(one.code, one.err) for one in printed} == {(0, "")}
            out = printed[-1].out.replace(f" --endpoints={cluster.endpoint(0)}", "")
            assert [out] == manual.blocks(manual.section(title), "text")
        assert kvorumctl(cluster.endpoint(0), "diff", "--from", "3") == (0, "", "")
        assert kvorumctl(cluster.endpoint(0), "undo", "--force", "--to-revision", "5", "-y").code == 0
        assert kvorumctl(cluster.endpoint(0), "diff", "--from", "5") == (0, "", "")


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("undo --prefix a", 128, "either --to-revision or --to-time"),
        ("undo a --revision 2 --to-revision 1", 128, "or else --revision"),
        ("undo --revision 2 --prefix --yes", 1, "either a KEY or --prefix"),
        ("undo --revision ,", 128, "no revision is given"),
        ("undo --revision 2-999999", 1, "after the newest revision"),
        ("undo --to-revision 1", 1, "--prefix"),
        ("undo a --prefix b --to-revision 1", 1, "either a KEY or --prefix"),
        ("undo --prefix --dry-run --to-revision 1", 1, "either a KEY or --prefix"),
        ("undo --prefix --force --to-revision 1", 1, "either a KEY or --prefix"),
        ("undo --prefix a --to-revision 0", 128, "no revision 0"),
        ("undo --prefix a --to-revision 999999", 1, "after the newest revision"),
        ("undo --prefix a --to-time '2999-01-01 00:00'", 128, "in the future"),
        ("undo --prefix a --to-time 100d", 1, "--archive"),
        ("undo --prefix a --to-revision 1 --archive a --snapshot b", 128, "not both"),
        ("undo --prefix a --to-revision 1 -w table", 4, "not supported"),
        ("undo --prefix a --to-revision 1 --history 1", 128, "needs --archive"),
        ("diff --prefix a --from 01/02/2026", 1, "ambiguous"),
        ("diff --prefix a --from 1 --to 2999-01-01", 128, "in the future"),
        ("diff --prefix a --from 1 --archive a --history x", 128, "history"),
        ("history a --age-identity a", 128, "needs --archive"),
        ("diff --prefix a --from 0", 128, "no revision 0"),
        ("diff --prefix a --from 1 --to 999999", 1, "after the newest revision"),
    ],
)
def test_bad_arguments(node: Node, line: str, code: int, text: str) -> None:
    printed = node.ctl(line)
    assert (printed.code, printed.out) == (code, "")
    assert text in printed.err


def test_a_diff_from_before_the_first_write_begins_with_the_empty_cluster(node: Node) -> None:
    node.client.put(b"young/key", b"value")
    printed = node.ctl("diff --prefix young/ --from 100d")
    assert (printed.code, printed.out) == (0, node.ctl("diff --prefix young/ --from 1").out)
    assert "young/key" in printed.out


def test_control_characters_leases_and_json(node: Node) -> None:
    lease = node.client.lease_grant(600).ID
    target = node.client.put(b"esc/\x1b[2J\xff", b"\x07\n", lease).header.revision
    node.client.put(b"esc/\x1b[2J\xff", b"\x07\n")
    assert f"(lease {lease:016x} -> no lease)" in node.ctl(f"diff --prefix esc/ --from {target}").out
    for line in ("diff --prefix esc/ --from 1", f"undo --prefix esc/ --to-revision {target} --dry-run"):
        assert node.ctl(line).out.replace("\n", "").isprintable()
    (record,) = map(json.loads, node.ctl(f"diff --prefix esc/ --from {target} -w json").out.splitlines())
    assert (record["kind"], record["old"]["lease"], record["new"]["value"]) == ("changed", lease, "Bwo=")
    records = map(json.loads, node.ctl(f"undo --prefix esc/ --to-revision {target} -y -w json").out.splitlines())
    assert [record["type"] for record in records] == ["change", "plan", "result"]
    node.client.revoke_lease(lease)
    assert "--ended-leases detach" in node.ctl(f"undo --prefix esc/ --to-revision {target} -y").out
    assert node.count("esc/") == 0
    assert "never expires" in node.ctl(f"undo --prefix esc/ --to-revision {target} -y --ended-leases detach").out
    assert [meta.lease_id for _, meta in node.client.get_prefix("esc/")] == [0]


def test_a_reused_lease_id_is_recognized(node: Node) -> None:
    node.client.lease_grant(600, 77)
    target = node.client.put("reused/lock", "first owner", 77).header.revision
    node.client.revoke_lease(77)
    node.client.lease_grant(600, 77)
    assert node.client.undo("reused/", to_revision=target) == {"lease-ended": 1}


def test_a_held_lock_is_left_alone_unless_asked(node: Node) -> None:
    line = f"undo --prefix held/ --to-revision {node.fill_and_delete('held/', 1)} --yes"
    lease = node.client.lease_grant(600).ID
    node.client.put(f"held/lock/{lease:x}", "", lease)
    assert f"skip   held/lock/{lease:x} (lease {lease:016x} is live)" in node.ctl(line).out
    assert node.count("held/") == 2
    assert node.ctl(f"{line} --live-leases overwrite").code == 0
    assert node.count("held/") == 1


def test_to_time(node: Node) -> None:
    target = node.client.put("time/k", "good").header.revision
    moment = time.time() + 0.5
    eventually(lambda: time.time() > moment + 0.5)
    node.client.put("time/k", "bad")
    with node.client.plan_undo("time/", to_time=moment) as plan:
        assert (plan.revision, plan.counts) == (target, {"update": 1})
    printed = node.ctl(f"diff --prefix time/ --from @{moment} --to now")
    assert printed.out == "changed time/k\n  - good\n  + bad\n"
    assert printed.err.startswith("--from is 2")
    assert f"Comparing revision {target} with {target + 1}" in printed.err


def test_nothing_changes_without_a_terminal(node: Node, state_home: Path) -> None:
    printed = node.ctl(f"undo --prefix quiet/ --to-revision {node.fill_and_delete('quiet/', 30)}")
    assert (printed.code, node.count("quiet/"), list(state_home.iterdir())) == (1, 0, [])
    assert "--yes" in printed.err
    assert "10 more" in printed.out
    assert "in 4 transactions" in printed.out


def test_a_change_before_the_answer_stops_the_undo(node: Node) -> None:
    line = f"undo --prefix ask/ --to-revision {node.fill_and_delete('ask/', 3)}"
    keyboard, terminal = pty.openpty()
    with Child(node.command(line), cwd=ROOT, stdin=terminal, stderr=subprocess.PIPE) as process:
        os.close(terminal)
        with open(keyboard, "wb", buffering=0) as keys:
            assert process.stderr is not None
            assert process.stderr.read(16) == b"Apply this plan?"
            node.client.put("ask/000001", "theirs")
            keys.write(b"y\n")
            assert b'created the key "ask/000001"' in process.stderr.read()
    assert (process.returncode, node.count("ask/")) == (1, 1)
    assert node.ctl(f"{line} --yes").code == 1
    assert node.ctl(f"{line} --yes --skip-conflicts").code == 0
    assert [value for value, _ in node.client.get_prefix("ask/")] == [b"0", b"theirs", b"2"]


def test_values_near_the_request_limit(node: Node) -> None:
    for key, spare in (("big/a", 50), ("big/b", 12), ("big/c", 50)):
        target = node.client.put(key, b"x" * (REQUEST_BYTES - spare)).header.revision
    node.client.delete_prefix("big/")
    printed = node.ctl(f"undo --prefix big/ --to-revision {target} --yes")
    assert (printed.code, node.count("big/")) == (1, 2)
    assert "big/b (too large)" in printed.out


def test_an_undo_resumes_after_a_nospace_alarm(node: Node, state_home: Path) -> None:
    line = f"undo --prefix full/ --to-revision {node.fill_and_delete('full/', 20)} --yes"
    node.client.create_alarm()
    refused = node.ctl(line)
    node.client.disarm_alarm()
    assert refused.code == 1
    assert "database space exceeded" in refused.err
    assert node.ctl(line).out.startswith("Resuming")
    assert (node.count("full/"), list(state_home.iterdir())) == (20, [])


def test_nothing_is_written_unless_the_user_may_write_everything(node: Node) -> None:
    target = node.fill_and_delete("auth/", 20)
    node.client.put("single", "new")
    for line in (
        "user add root:r",
        "role add root",
        "user grant-role root root",
        "user add ada:a",
        "role add some",
        "user grant-role ada some",
        "role grant-permission some read auth/ --prefix",
        "role grant-permission some readwrite auth/000000 auth/000015",
        "role grant-permission some readwrite single",
        "auth enable",
    ):
        assert node.ctl(line).code == 0
    try:
        assert "permission denied" in node.ctl(f"--user ada:a diff --prefix a --from {target}").err
        assert 'write "auth/000015"' in node.ctl(f"--user ada:a undo --prefix auth/ --to-revision {target} -y").err
        assert node.ctl(f"--user ada:a undo --prefix auth/00000 --to-revision {target} -y --force").code == 0
        assert "Wrote 1 key." in node.ctl(f"--user ada:a undo single --to-revision {target} -y").out
    finally:
        assert node.ctl("--user root:r auth disable").code == 0
    assert node.count("auth/") == 10


def test_a_user_with_several_permissions_takes_back_a_revision(node: Node, caplog) -> None:
    permitted = ["two/a/1", "two/a/x/2", "two/flat1", "two/flat2", "two/one"]
    node.client.transaction(success=[txn.put(key, "v") for key in (*permitted, "two/hidden", "two/one2")])
    line = f"undo --revision {node.client.delete_prefix('two/').header.revision}"
    hidden = node.client.put("hidden", "v").header.revision
    for setup in ("user add root:r", "role add root", "user grant-role root root"):
        node.ctl(setup)  # another test may have done so
    for user, kind in (("writer", "readwrite"), ("reader", "read")):
        grants = [f"role grant-permission {user} {kind} two/{keys}" for keys in ("a/ --prefix", "fl --prefix", "one")]
        for setup in (f"user add {user}:p", f"role add {user}", f"user grant-role {user} {user}", *grants):
            assert node.ctl(setup).code == 0
    assert node.ctl("auth enable").code == 0
    try:
        assert "5 to create" in node.ctl(f"--user reader:p {line} --dry-run").out
        assert "may not write" in node.ctl(f"--user reader:p {line} --yes").err
        assert "permission denied" in node.ctl(f"--user writer:p {line} --prefix two/h --yes").err
        assert f"denied: revision {hidden} " in node.ctl(f"--user writer:p {line},{hidden} --yes").err
        printed = node.ctl(f"--user writer:p {line} --yes")
        assert (printed.code, "only the keys that the user may read" in caplog.text) == (0, True)
    finally:
        assert node.ctl("--user root:r auth disable").code == 0
    assert [meta.key.decode() for _, meta in node.client.get_prefix("two/")] == permitted


def test_the_printed_command_takes_back_only_the_undo(node: Node, monkeypatch) -> None:
    monkeypatch.setattr(plans, "REVISIONS_CHARACTERS_MAX", 1)
    line = f"undo --revision {node.fill_and_delete('back/', 20) + 1} --yes"
    node.client.put("back/000003", "theirs")
    refused = node.ctl(line)
    assert (refused.code, node.count("back/")) == (1, 1)
    assert 'has changed the key "back/000003" again' in refused.err
    command = node.ctl(f"{line} --skip-conflicts").out.splitlines()[-1]
    assert (node.count("back/"), "--revision @" in command) == (20, True)
    node.client.put("back/new", "theirs")
    assert node.ctl(f"undo --yes {command.partition(' undo ')[2]}").code == 0
    assert [value for value, _ in node.client.get_prefix("back/")] == [b"theirs"] * 2


def test_a_pipe_gets_long_values_whole_and_what_differs(node: Node) -> None:
    revision = node.client.put("long", "line\n" * 50 + "old").header.revision
    node.client.put("long", "line\n" * 50 + "new")
    lines = node.ctl(f"diff long --from {revision}").out.splitlines()
    assert [line.count("line") for line in lines[1:3]] == [50, 50]
    assert lines[-2:] == ["    - old", "    + new"]


def test_sigterm_prints_the_way_back(node: Node) -> None:
    deletion = node.fill_and_delete("term/", 20) + 1
    program = (
        "import signal; from kvorum.ctl.main import main; from kvorum.undo.applying import Applier\n"
        "record = Applier._record\n"
        "def stop(*_): Applier._record = record; signal.raise_signal(signal.SIGTERM)\n"
        "Applier._record = stop; main()"
    )
    command = [sys.executable, "-c", program, f"--endpoints={node.endpoint}", "undo", f"--revision={deletion}", "-y"]
    stopped = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=HANG_SECONDS, check=False)
    assert stopped.returncode == -signal.SIGTERM
    assert stopped.stderr.endswith(f"undo --revision {deletion + 1}\n")
    assert node.ctl(f"undo --revision {deletion} -y").out.endswith(f"--revision {deletion + 1}-{deletion + 3}\n")


def test_both_clients_take_back_a_revision_within_a_namespace(node: Node) -> None:
    revision = node.client.put("view/a", "v").header.revision
    assert node.client.undo("view/other", revision=revision) == {}
    assert node.client.namespace("view/").undo("", revision=revision) == {"delete": 1}

    async def main() -> None:
        async with kvorum.aio.client(node.endpoint, timeout=30) as client:
            assert await client.undo("view/other", revision=revision) == {}
            assert await client.namespace("view/").undo("", revision=[revision + 1]) == {"create": 1}

    asyncio.run(main())


def test_prefix_is_also_a_switch_and_is_suggested_if_one_key_is_unchanged(node: Node) -> None:
    target = node.client.put("-shop/a", "old").header.revision
    node.client.put("-shop/a", "new")
    node.client.put("shop/a", "new")
    for keys in ("--prefix shop/", "shop/ --prefix", "--prefix=shop/"):
        assert node.ctl(f"diff {keys} --from {target}").out == "added shop/a\n  + new\n"
        assert node.ctl(f"diff --from={target} {keys}").out == "added shop/a\n  + new\n"
        assert "1 to delete" in node.ctl(f"undo {keys} --dry-run --to-revision {target}").out
    assert node.ctl(f"diff --prefix -shop/ --from {target}").out.startswith("changed -shop/a\n")
    node.client.put("--from/a", "new")
    assert node.ctl(f"diff --prefix=--from --from {target}").out.startswith("added --from/a\n")
    for line, code in ((f"diff shop/ --from {target}", 0), (f"undo shop/ --to-revision {target}", 1)):
        printed = node.ctl(line)
        assert (printed.code, "add --prefix" in printed.err) == (code, True)
    with pytest.raises(TypeError, match="to_time is a datetime"):
        node.client.plan_undo("shop/", to_time="10m ago")


def test_a_prefix_without_its_slash_needs_force_only_to_change_a_neighbour(node: Node, state_home: Path) -> None:
    target = node.client.put("products/1", "old").header.revision
    node.client.put("prod/url", "new")
    assert node.ctl(f"undo --prefix prod --to-revision {target} -y").code == 0
    revision = node.client.transaction(success=[txn.put("prod/url", "new"), txn.put("products/1", "new")])
    for moment in f"--to-revision {target}", f"--revision {revision.responses.revision}":
        code, out, err = node.ctl(f"undo --prefix prod {moment} -y")
        assert (code, out, list(state_home.iterdir())) == (128, "", [])
        assert 'outside "prod/", such as "products/1"' in err
    line = f"undo --prefix prod --to-revision {target} -y"
    node.client.create_alarm()
    stopped = node.ctl(f"{line} --force")
    node.client.disarm_alarm()
    assert (stopped.code, node.ctl(line).code, node.client.get("products/1")[0]) == (1, 128, b"new")
    resumed = node.ctl(f"{line} --force").out
    assert (resumed.startswith("Resuming"), node.client.get("products/1")[0]) == (True, b"old")
    assert node.ctl(f"undo --yes {resumed.rpartition(' undo ')[2]}").code == 0
    assert [value for value, _ in node.client.get_prefix("prod")] == [b"new", b"new"]


def test_one_key_is_undone_without_the_keys_that_it_begins(node: Node) -> None:
    target = node.client.put("user/1", "old").header.revision
    for key in ("user/", "user/\0", "user/1", "user/10"):
        node.client.put(key, "new")
    assert node.ctl(f"diff user/1 --from {target}").out == "changed user/1\n  - old\n  + new\n"
    assert node.ctl(f"undo user/1 --to-revision {target} -y").out.startswith('Undo of the key "user/1" from')
    assert node.client.namespace("user/").undo("\0", exact=True, to_revision=target) == {"delete": 1}
    assert [one.key for one in node.client.diff("user/", target)] == [b"user/", b"user/10"]
    assert list(node.client.diff("user/1", target, exact=True)) == []


def test_without_a_session_a_lost_response_does_not_repeat_a_write(node: Node, monkeypatch) -> None:
    target = node.fill_and_delete("lost/", 2 * OPERATIONS)
    with (
        kvorum.Client(node.endpoint, timeout=30, exactly_once=False) as client,
        client.plan_undo("lost/", to_revision=target) as plan,
    ):
        call = client.call

        def lose_response(request, *arguments, **options):
            response = call(request, *arguments, **options)
            if is_write(request):
                raise errors.ConnectionLost
            return response

        monkeypatch.setattr(client, "call", lose_response)
        for _ in range(2):
            with pytest.raises(errors.Ambiguous):
                plan.apply()
            assert plan.in_doubt
        assert node.client.delete_prefix("lost/").deleted == 2 * OPERATIONS  # the comparisons hold again
        plan.apply(skip_conflicts=True)
        assert (plan.remaining, plan.in_doubt, plan.last_revision, node.count("lost/")) == (0, False, target + 3, 0)


def test_asyncio(node: Node) -> None:
    target = node.fill_and_delete("aio/", 20)

    async def main() -> None:
        async with kvorum.aio.client(node.endpoint, timeout=30) as client:
            assert [one.kind async for one in client.diff("aio/", target)] == ["deleted"] * 20
            assert [one async for one in client.diff("aio/", target, exact=True)] == []
            with await client.plan_undo("aio/", to_revision=target) as plan:
                task = asyncio.create_task(plan.apply(progress=lambda done, total: done and task.cancel()))
                await asyncio.wait([task])
                assert task.cancelled()
                assert 0 < plan.remaining < 20
                await client.put("aio/000019", "theirs")
                with pytest.raises(Conflict):
                    await plan.apply()
            assert (await client.undo("aio/", to_revision=target))["update"] == 1
            assert [one async for one in client.diff("aio/", target)] == []

    asyncio.run(main())


def test_a_compacted_revision_is_read_from_a_snapshot(node: Node, tmp_path: Path) -> None:
    node.client.put("a witness", "old")
    target = node.fill_and_delete("snap/", 20)
    assert node.ctl(f"snapshot save {tmp_path}/db").code == 0
    node.client.compact(target + 1)
    line = f"undo --prefix snap/ --to-revision {target} --yes"
    assert "--archive or --snapshot" in node.ctl(line).err
    assert "cannot read the snapshot" in node.ctl(f"{line} --snapshot {tmp_path}/missing").err
    assert "cannot read the archive" in node.ctl(f"{line} --archive {tmp_path}/missing").err
    assert "20 to create" in node.ctl(f"undo --revision {target + 1} --dry-run --snapshot {tmp_path}/db").out
    for key, count in (("snap/00000", 0), ("snap/000001", 1)):
        printed = node.ctl(f"undo {key} --to-revision {target} -y --snapshot {tmp_path}/db")
        assert printed.code == 1 - count
        assert printed.err == "" if count else "there is no key" in printed.err
        assert node.count("snap/") == count
    assert node.ctl(f"{line} --snapshot {tmp_path}/db")[::2] == (0, "")
    assert node.count("snap/") == 20


def test_a_compacted_revision_is_read_from_an_archive(node: Node, tmp_path: Path, ports) -> None:
    archive = tmp_path / "archive"
    with Child(node.command(f"backup run {archive}"), cwd=ROOT) as agent:
        try:
            eventually(lambda: list(archive.glob("snapshots/*.json")))
            target = node.fill_and_delete("archived/", 20)
            eventually(lambda: list(archive.glob("changes/*/*-next-*")))
            node.client.compact(target + 1)
            eventually(
                lambda: node.ctl(f"undo --prefix archived/ --to-revision {target} -y --archive {archive}").code == 0
            )
        finally:
            agent.terminate()
    assert node.count("archived/") == 20
    node.client.put("archived/000001", "after the backup")
    history = f"history archived/000001 --limit 0 -w json --archive {archive}"
    diff = f"diff --prefix archived/ --from {target} --archive {archive}"
    assert "--archive" in node.ctl(f"diff --prefix archived/ --from {target}").err
    assert node.ctl(diff).out == "changed archived/000001\n  - 1\n  + after the backup\n"
    assert node.ctl(f"diff archived/000001 --from {target} --archive {archive}").out.count("archived/") == 1
    listed = json.loads(node.ctl(history).out)
    assert ([one["type"] for one in listed["versions"]], listed["gaps"]) == (["PUT", "PUT", "DELETE", "PUT"], [])
    assert json.loads(node.ctl(f"{history} --limit 3").out)["more"]

    nowhere = f"127.0.0.1:{ports.base}", "--dial-timeout=50ms"
    printed = kvorumctl(*nowhere, *shlex.split(diff))
    assert (printed.code, printed.out, "cannot compare with the present" in printed.err) == (1, "", True)
    assert "Newest restorable point" in kvorumctl(*nowhere, *shlex.split(printed.err.splitlines()[-1])[2:]).out
    assert kvorumctl(*nowhere, *shlex.split(f"{diff} --to now"))[:2] == (1, "")
    printed = kvorumctl(*nowhere, *shlex.split(f"{diff} --to {target + 1}"))
    assert (printed.code, printed.out.count("deleted")) == (0, 20)
    assert "reading only the archive" in printed.err
    printed = kvorumctl(*nowhere, *shlex.split(f"{history} --rev {target + 1}"))
    assert [one["revision"] for one in json.loads(printed.out)["versions"]] == [target + 1, target - 2]


def test_an_archive_is_not_mixed_with_another_cluster(node: Node, tmp_path: Path) -> None:
    original = Archived(tmp_path / "archive", start=int(time.time()) - 100)
    original.snapshot()
    original.put(b"foreign/k", b"one")
    original.put(b"foreign/k", b"two")
    original.segments()
    node.client.put("foreign/k", "live")
    diff = f"diff --prefix foreign/ --from @{original.now - 0.5} --archive {original.directory}"
    assert node.ctl(diff)[:2] == (1, "")
    printed = node.ctl(f"{diff} --to 3")
    assert printed.out == "changed foreign/k\n  - one\n  + two\n"
    assert "history is not in the archive" in printed.err
    printed = node.ctl(f"history foreign/k --archive {original.directory}")
    assert [line.split()[-1] for line in printed.out.splitlines()] == ["VALUE", "two", "one"]


@pytest.mark.soak
def test_a_mass_deletion_is_undone_across_kills_and_a_lost_leader(tmp_path: Path) -> None:
    with Cluster(tmp_path / "cluster") as cluster, kvorum.client(cluster.endpoints, timeout=30) as client:
        node = Node(cluster, client)
        node.endpoint = ",".join(cluster.endpoints)
        target = node.fill_and_delete("mass/", 100_000, 128)
        line = f"undo --prefix mass/ --to-revision {target} --yes"
        for count in (10_000, 30_000, 50_000):
            with Child(node.command(line), cwd=ROOT, stdout=subprocess.DEVNULL) as process:
                try:
                    eventually(lambda count=count: node.count("mass/") > count, timeout=4 * HANG_SECONDS)
                    if count == 30_000:
                        cluster.destroy(cluster.leader())
                finally:
                    process.kill()
        assert node.ctl(line).code == 0
        assert list(client.diff("mass/", target)) == []
        assert {meta.version for _, meta in client.stream_prefix("mass/")} == {1}


@pytest.mark.soak
def test_progress_is_shown_and_ctrl_c_leaves_a_resumable_undo(node: Node) -> None:
    line = f"undo --prefix stop/ --to-revision {node.fill_and_delete('stop/', 4000)} --yes"
    screen, terminal = pty.openpty()
    with Child(node.command(line), cwd=ROOT, stdout=subprocess.DEVNULL, stderr=terminal) as process:
        os.close(terminal)  # so that a read fails once the process has ended
        shown = b""
        while b"80 keys" not in shown:
            shown += os.read(screen, 4096)
        process.send_signal(signal.SIGINT)
        while b"To resume it" not in shown:
            shown += os.read(screen, 4096)
    os.close(screen)
    assert process.returncode == 130
    assert node.ctl(line).out.startswith("Resuming")
    assert [meta.version for _, meta in node.client.get_prefix("stop/")] == [1] * 4000
