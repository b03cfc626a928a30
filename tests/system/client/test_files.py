"""export, import, edit and history --prefix on a real node, through both of its ports, and on etcd."""

import json
import os
import pty
import random
import shlex
import signal
import subprocess
from pathlib import Path

import pytest

import kvorum
from kvorum import txn
from kvorum.ctl.base import plans
from kvorum.ctl.history import timeline
from kvorum.undo.plan_file import PlanFile
from kvorum.undo.selection import Selection
from tests.support import etcds, manual
from tests.support.children import Child
from tests.system.harness.cluster import ROOT, Cluster
from tests.system.harness.commands import etcdctl, kvorumctl, kvorumctl_command

pytestmark = pytest.mark.xdist_group("files")


@pytest.fixture(autouse=True)
def state_home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.delenv("VISUAL", raising=False)
    return tmp_path / "state" / "kvorum"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("files"), nodes=1, settings={"bcrypt-cost": "4"}, shared=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with etcds.etcd(tmp_path_factory.mktemp("etcd")) as running:
        yield f"http://{running.endpoints[0]}"


@pytest.fixture(params=["native", "client URL", "etcd"])
def endpoint(request, cluster):
    if request.param == "etcd":
        return request.getfixturevalue("etcd")
    return cluster.endpoint(0) if request.param == "native" else f"http://{cluster.gateway(0)}"


@pytest.fixture
def client(endpoint):
    with kvorum.client(endpoint, timeout=30) as client:
        client.delete_prefix(b"")
        yield client


def ctl(endpoint, line, stdin=""):
    return kvorumctl(endpoint, "--command-timeout=30s", *shlex.split(line), stdin=stdin.encode())


def stored(client, prefix):
    return {meta.key.removeprefix(prefix): value for value, meta in client.get_prefix(prefix)}


def test_the_commands_of_the_manual(tmp_path):
    with Cluster(tmp_path / "cluster", nodes=1) as cluster:
        endpoint, title = cluster.endpoint(0), "Copy keys through a file"
        for line in manual.commands(title):
            line, _, file = line.replace("app.yaml", str(tmp_path / "app.yaml")).partition(" > ")
            printed = ctl(endpoint, line.removeprefix("kvorumctl "))
            assert (printed.code, printed.err) == (0, "")
            if file:
                Path(file).write_text(printed.out)
        assert [printed.out.replace(f" --endpoints={endpoint}", "")] == manual.blocks(manual.section(title), "text")
        undo = shlex.split(printed.out.splitlines()[-1])[2:]
        assert kvorumctl(endpoint, *undo, "--yes").code == 0
        assert ctl(endpoint, "get --prefix prod/").out == ""


@pytest.mark.parametrize("format", ["json", "yaml"])
def test_a_copy_has_the_same_bytes_and_a_second_import_writes_nothing(endpoint, client, format, state_home):
    rng = random.Random(0)
    values = {rng.randbytes(rng.randrange(4)): rng.choice([b"", b"a\n b\n", rng.randbytes(9)]) for _ in range(250)}
    with client.pipeline() as pipeline:
        for key, value in values.items():
            pipeline.put(b"from/" + key, value)
    lease = client.lease_grant(600).ID
    for key, its_lease in ("from/leased", lease), ("to/leased", lease), ("to/", 0), ("to/extra", 0), ("to0", 0):
        revision = client.put(key, "x", its_lease).header.revision
    client.delete_prefix("from/")

    export = ctl(endpoint, f"export --prefix from/ --format {format} --rev {revision}")
    assert "1 key with a lease left out" in export.err
    assert ctl(endpoint, "import --prefix to/ --prune --dry-run --exit-code", export.out).code == 10
    assert "--yes" in ctl(endpoint, "import --prefix to/ --prune", export.out).err
    assert ctl(endpoint, "import --prefix to/ --prune --yes", export.out).code == 0
    assert stored(client, b"to/") == values | {b"leased": b"x"}

    revision = client.get_response("to0").header.revision
    assert ctl(endpoint, "import --prefix to/ --prune --dry-run --exit-code", export.out).code == 0
    assert "Nothing to write" in ctl(endpoint, "import --prefix to/ --prune", export.out).out
    outside = client.get_response("to0")
    assert (outside.header.revision, outside.count, state_home.exists()) == (revision, 1, False)


def test_etcdctls_output_is_imported(etcd, cluster):
    etcdctl(etcd, "put", "dump/a", "1")
    etcdctl(etcd, "put", "dump/b", "")
    dump = subprocess.check_output(
        [etcds.binary("etcdctl"), f"--endpoints={etcd}", "get", "--prefix", "dump/", "-wjson"]
    )
    assert ctl(cluster.endpoint(0), "import --yes", dump.decode()).code == 0
    assert json.loads(ctl(cluster.endpoint(0), "export dump/").out) == {"a": "1", "b": ""}
    assert 'a: "1"' in ctl(cluster.endpoint(0), "export dump/ -w yaml").out


@pytest.mark.parametrize(
    ("line", "stdin", "code", "text"),
    [
        ("import --prefix a/ --prune -y", "", 3, "standard input: the file is empty"),
        ("import --prefix a/ --prune -y", "{}", 3, "does not prune"),
        ("import --prune -y", "a: 1", 128, "--prune needs --prefix"),
        ("import --exit-code", "a: 1", 128, "needs --dry-run"),
        ("import missing.yaml", "", 6, "No such file"),
        ("export --prefix a/ out.json", "", 1, "redirect the output"),
        ("export --rev 99999999", "", 1, "after the newest revision"),
        ("history --prefix a --archive b", "", 128, "diff --archive"),
        ("move-leader nobody", "", 128, "no member has the name or ID 'nobody'"),
    ],
)
def test_bad_arguments(cluster, line, stdin, code, text):
    printed = ctl(cluster.endpoint(0), line, stdin)
    assert (printed.code, printed.out) == (code, "")
    assert text in printed.err


def test_a_pipe_is_confirmed_at_the_terminal(cluster):
    keyboard, terminal = pty.openpty()
    command = kvorumctl_command(cluster.endpoint(0), "import", "--prefix", "piped/")
    with Child(command, cwd=ROOT, stdin=subprocess.PIPE, stderr=terminal) as process:
        process.stdin.write(b"a: 1")
        process.stdin.close()
        shown = b""
        while b"[y/N]" not in shown:
            shown += os.read(keyboard, 1000)
        os.write(keyboard, b"y\n")
        assert process.wait(60) == 0
    os.close(terminal)
    os.close(keyboard)
    assert ctl(cluster.endpoint(0), "get piped/a --print-value-only").out == "1\n"


def test_edit_keeps_the_lease_and_adds_no_newline(endpoint, client, monkeypatch, state_home):
    lease = client.lease_grant(600).ID
    client.put("e/leased", "old", lease)
    client.put("e/lines", "old\n")
    monkeypatch.setenv("EDITOR", "echo new >")
    for key in "e/leased", "e/lines", "e/missing", "e/missing":
        assert ctl(endpoint, f"edit {key}").code == 0
    assert [(value, meta.lease_id, meta.version) for value, meta in client.get_prefix("e/")] == [
        (b"new", lease, 2),
        (b"new\n", 0, 2),
        (b"new", 0, 1),
    ]
    assert list(state_home.iterdir()) == []


@pytest.mark.parametrize("trouble", ["conflict", "editor fails", "alarm"])
def test_an_edit_that_is_not_saved_is_kept(cluster, monkeypatch, trouble):
    endpoint = cluster.endpoint(0)
    with kvorum.client(endpoint, timeout=30) as client:
        client.put("kept/it's", "old")
        other = shlex.join(kvorumctl_command(endpoint, "put", "kept/it's", "theirs"))
        ending = {"conflict": other, "editor fails": "false", "alarm": "true"}[trouble]
        monkeypatch.setenv("VISUAL", f'edit() {{ echo mine > "$1"; {ending}; }}; edit')
        if trouble == "alarm":
            start = subprocess.Popen
            monkeypatch.setattr(subprocess, "Popen", lambda command: (client.create_alarm(), start(command))[1])
        printed = kvorumctl(endpoint, "edit", "kept/it's")
        client.disarm_alarm()
        assert printed.code == 1
        assert client.get("kept/it's")[0] == (b"theirs" if trouble == "conflict" else b"old")
        *words, _, file = shlex.split(printed.err.splitlines()[-1])
        assert kvorumctl(endpoint, *words[2:], stdin=Path(file).read_bytes()).code == 0
        assert client.get("kept/it's")[0] == b"mine"


@pytest.mark.parametrize("endpoint", ["native", "client URL"], indirect=True)
def test_the_history_of_a_prefix_is_that_of_a_model(endpoint, client, monkeypatch):
    monkeypatch.setattr(timeline, "FIRST_WINDOW", 2)
    monkeypatch.setattr(timeline, "KEPT_BYTES", 8 * timeline.CHANGE_BYTES)
    monkeypatch.setattr(timeline, "TIMES_MAX", 3)
    rng, model, present = random.Random(0), [], set()
    compacted = client.put("other", "").header.revision
    client.compact(compacted)
    for number in range(120):
        keys = sorted(rng.sample([f"h/{n}" for n in range(12)], rng.choice([1, 1, 1, 10])))
        if 40 < number < 90:
            client.put("other", "")
        elif rng.random() < 0.2 and present:
            revision = client.delete_prefix("h/").header.revision
            model = [(revision, key, None) for key in sorted(present)] + model
            present = set()
        else:
            revision = client.transaction(success=[txn.put(key, str(number)) for key in keys]).responses.revision
            model = [(revision, key, str(number).encode()) for key in keys] + model
            present |= set(keys)
    for newest in 0, compacted + 60:
        listed = timeline.Timeline(client, b"h/", newest, None)
        assert [(one.revision, key.decode(), one.value) for key, one in listed] == [
            change for change in model if not newest or change[0] <= newest
        ]
        assert listed.compact_revision == compacted
    printed = ctl(endpoint, "history --prefix h/ --limit 2")
    assert [int(line.split()[0]) for line in printed.out.splitlines()[1:]] == [change[0] for change in model[:2]]
    assert "--limit 0" in printed.err


def test_permissions_are_obeyed(cluster, monkeypatch):
    endpoint = cluster.endpoint(0)
    for line in (
        *("user add root:r", "user grant-role root root", "user add ada:secret", "role add app"),
        *("user grant-role ada app", "role grant-permission app readwrite app/ --prefix"),
        "role grant-permission app readwrite web/ --prefix",
        *("role grant-permission app read ro/ --prefix", "auth enable"),
    ):
        assert ctl(endpoint, line).code == 0
    monkeypatch.setenv("EDITOR", "false")
    try:
        printed = ctl(endpoint, "--user ada:secret import -y", "{app: {a: 1, b: 2}, web: {a: 3}}")
        undo = printed.out.splitlines()[-1].partition("--user=ada ")[2]
        assert undo.startswith("undo --revision ")
        assert "Wrote 3 keys" in ctl(endpoint, f"--user ada:secret {undo} -y").out
        assert ctl(endpoint, "--user ada:secret import --prefix ro/ --prune --dry-run --exit-code", "a: 1").code == 10
        assert "permission denied" in ctl(endpoint, "--user ada:secret import --dry-run", "{app/a: 1, b: 2}").err
        assert ctl(endpoint, "--user ada:secret history --prefix app/").code == 0
        for line in "export", "import -y --prefix ro/", "edit ro/a", "history --prefix other/":
            printed = ctl(endpoint, f"--user ada:secret {line}", "a: 1")
            assert (printed.code, printed.out) == (1, "")
            assert "permission denied" in printed.err
    finally:
        assert ctl(endpoint, "--user root:r auth disable").code == 0


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
def test_an_edit_can_be_stored_after_the_lease_has_ended(endpoint, client, monkeypatch):
    lease = client.lease_grant(600).ID
    client.put("leased", "old", lease)
    revoke = shlex.join(kvorumctl_command(endpoint, "lease", "revoke", f"{lease:x}"))
    monkeypatch.setenv("EDITOR", f'edit() {{ echo mine > "$1"; {revoke}; }}; edit')
    *words, _, file = shlex.split(ctl(endpoint, "edit leased").err.splitlines()[-1])
    assert kvorumctl(endpoint, *words[2:], stdin=Path(file).read_bytes()).code == 0
    assert client.get("leased")[0] == b"mine"


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
@pytest.mark.parametrize(("editor", "code", "value"), [("true", 5, None), ("echo new >", 0, b"new")])
def test_an_interrupted_edit_succeeds_only_if_it_is_saved(endpoint, client, monkeypatch, editor, code, value):
    monkeypatch.setenv("EDITOR", f"kill -INT $PPID; {editor}")
    assert (ctl(endpoint, "edit key").code, client.get("key")[0]) == (code, value)


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
def test_a_terminated_edit_spares_the_editor_and_names_its_file(endpoint, client, monkeypatch, state_home):
    editor = 'edit() { kill -TERM $PPID; while kill -0 $PPID; do :; done 2>&-; echo late > "$1"; }; edit'
    monkeypatch.setenv("EDITOR", editor)
    command = [*kvorumctl_command(endpoint), "edit", "terminated"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        assert process.wait(60) == -signal.SIGTERM
        message = process.stderr.read()  # until the editor has ended
    (copy,) = state_home.glob("*/terminated")
    assert (str(copy) in message, copy.read_text(), client.get("terminated")[0]) == (True, "late\n", None)


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
def test_the_recovery_file_of_a_crashed_editor_is_kept(endpoint, monkeypatch, state_home):
    monkeypatch.setenv("EDITOR", 'edit() { echo mine > "$1.save"; false; }; edit')
    printed = ctl(endpoint, "edit crashed")
    (saved,) = state_home.glob("*/crashed.save")
    assert printed.code == 1
    assert str(saved.parent) in printed.err


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
@pytest.mark.parametrize(
    ("options", "file", "problem"),
    [
        ("--prefix prod --prune", "/url: new", 'outside "prod/", such as "products/1"'),
        ("--prefix prod", "url: new", 'outside "prod/", such as "produrl"'),
        ("--prefix prod/ --prune", "404: Not Found", "none of the present keys"),
        ("--prefix prod/ --prune", '{"errors": [{"message": "Bad credentials"}], "data": null}', "none of the present"),
        ("--prefix prod/ --prune", "prod/url: new", "none of the present keys"),
        ("--prune", "prod/url: new", "--prune needs --prefix"),
        ("--prefix prod", "/url: new", None),
        ("--prefix staging --prune", "/url: new", None),
        ("--prefix app. --prune", "size: new", None),
        ("--prefix new/ --prune", "url: new", None),
        ("--prefix prod/ --prune", "url: old", None),
        ("", "{prod/url: new, products/1: new}", None),
    ],
)
def test_a_suspect_plan_needs_force_and_its_revert_works_as_printed(endpoint, client, options, file, problem):
    keys = b"app.color", b"app.size", b"prod/host", b"prod/url", b"products/1", b"staging/host", b"staging/url"
    client.transaction(success=[txn.put(one, "old") for one in keys])
    client.put("prod/worker", "old", client.lease_grant(600).ID)
    before = stored(client, b"")
    if problem:
        for mode in "--dry-run", "--yes":
            printed = ctl(endpoint, f"import {options} {mode}", file)
            assert (printed.code, problem in printed.err, stored(client, b"")) == (128, True, before)
        options += " --force"
    printed = ctl(endpoint, f"import {options} --yes", file)
    assert (printed.code, printed.err, stored(client, b"") != before) == (0, "", True)
    assert kvorumctl(endpoint, *shlex.split(printed.out.splitlines()[-1])[2:], "--yes").code == 0
    assert stored(client, b"") == before


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
@pytest.mark.parametrize("name", [".env", "prod.env", "app.toml", "APP.PROPERTIES"])
def test_another_format_is_refused_by_its_suffix(endpoint, client, tmp_path, name):
    for file in name, f"{name}.yaml":
        (tmp_path / file).write_text("BANNER=Note: closed\n")
    printed = ctl(endpoint, f"import {tmp_path / name} --yes")
    assert (printed.code, stored(client, b"")) == (3, {})
    assert f"does not read the .{name.rpartition('.')[2].lower()} format" in printed.err
    assert "If it already is, pass it on standard input" in printed.err
    assert ctl(endpoint, f"import {tmp_path / name}.yaml --yes").code == 0


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
def test_the_saved_plan_of_an_earlier_release_is_removed(endpoint, client, state_home):
    state_home.mkdir(parents=True)
    saved = plans.state_file("import", client.hello().header.cluster_id, Selection(b"p/"))
    PlanFile(saved).close(remove=False)
    Path(f"{saved}-journal").write_bytes(bytes(1024))
    assert ctl(endpoint, "import --prefix p/ --dry-run", "a: 1").code == 0
    assert saved.exists()
    printed = ctl(endpoint, f"import --prefix p/ -y -w json --restart --state-file {state_home}/given", "a: 1")
    result = json.loads(printed.out.splitlines()[-1])
    assert (printed.code, result["resumed"], result["counts"]) == (0, False, {"create": 1})
    assert list(state_home.iterdir()) == []


@pytest.fixture
def conflict(endpoint, client, monkeypatch):
    """Runs an import, during whose question another client changes, deletes and creates keys."""

    def write(**_):
        client.put("p/changed", "theirs")
        client.delete("p/deleted")
        client.put("p/added", "theirs")

    def run(options=""):
        for key in "changed", "deleted", "plain", "pruned":
            client.put(f"p/{key}", "old")
        printed = ctl(endpoint, f"import --prefix p/ --prune {options}", CONTESTED)
        assert printed.code == 1
        return printed.err

    monkeypatch.setattr(plans, "confirm", write)
    return run


CONTESTED = "{changed: new, deleted: new, plain: new, fresh: new}"
SKIPPING = "import --prefix p/ --prune -y --skip-conflicts"
KEPT = {b"added": b"theirs", b"changed": b"theirs", b"plain": b"new", b"fresh": b"new"}
OVERWRITTEN = dict.fromkeys([b"changed", b"deleted", b"plain", b"fresh"], b"new")


def test_a_repetition_that_skips_conflicts_keeps_them_once(endpoint, client, conflict, state_home):
    assert "To keep it, add --skip-conflicts" in conflict()
    assert "Wrote 3 keys and skipped 3" in ctl(endpoint, SKIPPING, CONTESTED).out
    assert stored(client, b"p/") == KEPT
    assert list(state_home.iterdir()) == []
    assert ctl(endpoint, SKIPPING, CONTESTED).code == 0
    assert stored(client, b"p/") == OVERWRITTEN


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
@pytest.mark.parametrize("line", ["import --prefix p/ --prune -y", f"{SKIPPING} --restart"])
def test_another_repetition_overwrites_conflicts(endpoint, client, conflict, state_home, line):
    conflict()
    assert ctl(endpoint, line, CONTESTED).code == 0
    assert stored(client, b"p/") == OVERWRITTEN
    assert list(state_home.iterdir()) == []


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
def test_a_conflict_is_kept_after_a_compaction_and_only_for_its_file(endpoint, client, conflict, tmp_path):
    option = f"--state-file {tmp_path}/given"
    conflict(option)
    assert "conflict" not in ctl(endpoint, f"{SKIPPING} {option} --dry-run", "changed: other").out
    client.compact(client.put("elsewhere", "").header.revision)
    assert ctl(endpoint, f"{SKIPPING} {option}", CONTESTED).code == 0
    assert stored(client, b"p/") == KEPT | {b"deleted": b"new"}


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
def test_a_record_of_a_conflict_that_is_unusable_is_reported(endpoint, client, conflict, tmp_path):
    (tmp_path / "given.conflict").mkdir()
    option = f"--state-file {tmp_path}/given"
    assert "overwrites that change, also with --skip-conflicts" in conflict(option)
    assert "--restart overwrites" in ctl(endpoint, f"{SKIPPING} {option}", CONTESTED).err
    assert client.get("p/changed")[0] == b"theirs"


@pytest.mark.soak
def test_a_raised_request_limit_of_etcd_is_used(tmp_path):
    with etcds.etcd(tmp_path, settings={"max-request-bytes": "3000000"}) as running:
        endpoint = f"http://{running.endpoints[0]}"
        for size in 3_000_000, 5_000_000:  # etcd refuses the first, and gRPC the second
            printed = ctl(endpoint, "import -y", json.dumps({"a": "", "b": "x" * size}))
            assert (printed.code, ctl(endpoint, "get a").out) == (1, "")
            assert 'the key "b" needs a transaction' in printed.err
        for sizes, transactions in ([2_000_000, 900_000], "one transaction"), ([2_999_900] * 2, "2 transactions"):
            values = {str(number): "x" * size for number, size in enumerate(sizes)}
            assert transactions in ctl(endpoint, "import -y", json.dumps(values)).out
            assert json.loads(ctl(endpoint, "export").out) == values


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
def test_a_document_is_chosen_and_a_doubtful_line_is_reported(endpoint, client):
    file = "a: 1\n---\ncolor: &unused red"
    assert "line 3: YAML reads the word after &" in ctl(endpoint, "import --prefix p/ --document 2 -y", file).err
    assert stored(client, b"p/") == {b"color": b"red"}


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
@pytest.mark.parametrize("file", ['{"data": {}}', "data: []"])
def test_empty_collections_need_force_to_prune(endpoint, client, file):
    client.put("p/a", "1")
    line = "import --prefix p/ --prune -y"
    assert (ctl(endpoint, line, file).code, stored(client, b"p/")) == (3, {b"a": b"1"})
    assert (ctl(endpoint, f"{line} --force", file).code, stored(client, b"p/")) == (0, {b"data": b""})
    assert ctl(endpoint, line, "{data: {}, b: ''}").code == 0


@pytest.mark.parametrize("endpoint", ["native"], indirect=True)
def test_a_bare_prefix_needs_an_argument(endpoint, client):
    client.put("p/a", "1")
    for line in "export --prefix", "export --prefix --format json", "history --prefix", "diff --prefix --from 1":
        assert ctl(endpoint, line)[:2] == (1, "")
    assert json.loads(ctl(endpoint, "export p/ --prefix").out) == {"a": "1"}
    assert " p/a = 1" in ctl(endpoint, "history --limit 1").out


def test_a_command_of_etcdctl_takes_any_word_as_a_value(cluster):
    assert ctl(cluster.endpoint(0), "user add dashes --new-user-password -w").code == 0
