"""No flag or variable of kvorumctl is silently ignored: it works, it is refused, or there is a warning."""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections.abc import Callable, Iterator
from dataclasses import fields
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest

from kvorum.ctl import main
from kvorum.ctl.base import options
from kvorum.ctl.base.environment import etcdctl_endpoints, meant_for_kvorumctl, unused
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Settings
from kvorum.ctl.history import archives
from kvorum.ctl.kv import commands as kv
from kvorum.ctl.kv import watch
from kvorum.undo import plan
from tests.kvorum.fake import CLUSTER, FakeNode
from tests.support.ctl import Start, Stream, ctl

Run = Callable[[str], tuple[int, str, str]]
HELPERS: dict[str, Callable[..., Any]] = {
    "put": kv.put_request,
    "get": kv.range_request,
    "del": kv.delete_request,
    "watch": watch._watch_arguments,
    "history": archives.sources,
    "diff": archives.sources,
    "undo": plan.target_of,
}
"""The functions to which a command passes all its options."""


def commands(command: click.Command = main.cli, path: str = "") -> Iterator[tuple[str, click.Command]]:
    yield path, command
    for name, below in getattr(command, "commands", {}).items():
        yield from commands(below, f"{path} {name}".strip())


def names_read(function: Callable[..., Any]) -> set[str]:
    """The variables that the function reads, and the strings that it uses as an index or pass to `options.get`."""
    function = inspect.unwrap(function)
    function = inspect.getclosurevars(function).nonlocals.get("function", function)  # of with_settings
    (definition,) = ast.parse(textwrap.dedent(inspect.getsource(function))).body
    assert isinstance(definition, ast.FunctionDef)
    found = set()
    for node in (node for statement in definition.body for node in ast.walk(statement)):
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load):
            found.add(node.id)
        elif isinstance(node, ast.Subscript) and isinstance(node.slice, ast.Constant):
            found.add(str(node.slice.value))
        elif isinstance(node, ast.Call) and ast.unparse(node.func) == "options.get":
            found.add(ast.literal_eval(node.args[0]))
    return found


def unread(command: click.Command) -> set[str]:
    assert command.callback is not None
    read = names_read(command.callback) | (names_read(HELPERS[command.name]) if command.name in HELPERS else set())
    return {param.name for param in command.params if param.expose_value} - read


def test_every_flag_of_every_command_is_read() -> None:
    assert {path: names for path, command in commands() if (names := unread(command))} == {}


def test_a_flag_that_is_parsed_and_never_read_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kv.get, "params", [*kv.get.params, click.Option(["--forgotten"])])
    assert unread(kv.get) == {"forgotten"}


def test_every_global_flag_is_read_or_refused() -> None:
    read = {
        node.attr
        for path in Path(main.__file__).parent.rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Attribute) and getattr(node.value, "id", "") in ("self", "settings")
    }
    flags = [param for param in main.cli.params if param.name != "version"]
    kept = {param.name for param in flags if param.callback.__module__ != "kvorum.ctl.base.unsupported_flags"}
    kept -= {*options._WITHOUT_TLS, *options._protocols.__code__.co_consts}  # these become `protocols`
    derived = {"protocols", "has_command_timeout"}
    assert kept | derived == {field.name for field in fields(Settings) if not field.name.startswith("_")}
    assert kept <= read


@pytest.fixture
def run(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Runs a line, which may begin with variables as in a shell. The node has the keys a and ab."""

    def one(line: str) -> tuple[int, str, str]:
        words = line.split()
        with monkeypatch.context() as patch:
            while words[0][0].isupper():
                patch.setenv(*words.pop(0).split("=", 1))
            code, out, err = ctl(f"--endpoints={node.address}", "--dial-timeout=1m", *words)
        return code, out.decode(), err.decode()

    one("put a 1")
    one("put ab 2")
    return one


@pytest.mark.parametrize(
    ("line", "out"),
    [
        ("get a --prefix=1", "a\n1\nab\n2\n"),
        ("get a --prefix=T --prefix=0", "a\n1\n"),
        ("get a --prefix=false --prefix", "a\n1\nab\n2\n"),
        ("--hex=true get a", "\\x61\n\\x31\n"),
        ("--hex get a --hex=false", "a\n1\n"),
        ("ETCDCTL_HEX=true get a --hex=false", "a\n1\n"),
        ("ETCDCTL_HEX=true --hex=false get a", "a\n1\n"),
        ("--insecure-transport --insecure-discovery=true get a --insecure-skip-tls-verify=false", "a\n1\n"),
        ("ETCDCTL_API=3 ETCDCTL_INSECURE_TRANSPORT=true ETCDCTL_CERT= get a", "a\n1\n"),
        ("ETCDCTL_WRITE_OUT=json compaction 1", "compacted revision 1\n"),
        ("del a b", "2\n"),
    ],
)
def test_it_works(run: Run, line: str, out: str) -> None:
    assert run(line) == (0, out, "")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("--insecure-transport=false get a", "CURVE instead of TLS"),
        ("get a --insecure-skip-tls-verify", "CURVE instead of TLS"),
        ("make-mirror tcp://127.0.0.1:1 --dest-insecure-transport=false", "CURVE instead of TLS"),
        ("-d example.test get a", "SRV records"),
        ("get a --insecure-discovery=false", "SRV records"),
        ("get a --prefix=maybe", "does not take a value"),
        ("import --prefix --dry-run -y", "--prefix needs a value, but the option --dry-run follows"),
        ("import --prefix --endpoints=127.0.0.1:1 -y", "--prefix needs a value"),
        ("migrate --from=ftp://x --prefix --finish", "--prefix needs a value, but the option --finish follows"),
        ("undo a --to-revision 1 --state-file --dry-run -y", "--state-file needs a value"),
        ("undo a --to-revision 1 --password --dry-run -y", "--password needs a value"),
        ("undo --revision 2 --prefix -y", "either a KEY or --prefix"),
        ("get a -w yaml", "unsupported output format"),
        ("downgrade cancel -w fields", "not supported as output format"),
        ("lock --tll=5 name", "No such option '--tll=5'"),
        ("KVORUMCTL_PASWORD=secret get a", "Did you mean KVORUMCTL_PASSWORD?"),
        ("user add u --no-password --new-user-password=secret", "either --new-user-password or --no-password"),
        ("user add u:", "empty password"),
        ("get a --endpoints=,", "names no endpoint"),
        ("KVORUMCTL_WATCH_KEY=a watch b", "conflicting environment key"),
        ("ETCDCTL_WATCH_KEY=a watch b", "conflicting environment key"),
        ("ETCDCTL_WATCH_RANGE_END=a watch", "ETCDCTL_WATCH_KEY is empty"),
    ],
)
def test_it_is_refused(run: Run, line: str, reason: str) -> None:
    code, out, err = run(line)
    assert (code != 0, out) == (True, "")
    assert reason in err


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("ETCDCTL_AUTH_JWT_TOKEN=secret get a", "ETCDCTL_AUTH_JWT_TOKEN is ignored"),
        ("ETCDCTL_DISCOVERY_SRV=secret get a", "ETCDCTL_DISCOVERY_SRV is ignored"),
        ("ETCDCTL_PASWORD=secret get a", "ETCDCTL_PASWORD is ignored: kvorumctl has no such variable"),
        ("KVORUMCTL_EXE=secret get a", "KVORUMCTL_EXE is ignored"),
        ("KVORUMCTL_USER_NAME=secret KVORUMCTL_USER=a:b get a", "KVORUMCTL_USER_NAME is ignored"),
        ("KVORUMCTL_USER_NAME=secret get a --user=a:b", "KVORUMCTL_USER_NAME is ignored"),
        ("KVORUMCTL_INSECURE_DISCOVERY=false get a", "KVORUMCTL_INSECURE_DISCOVERY is ignored"),
        ("migrate --from=ftp://x --hold=1s", "--hold has no effect without --finish"),
        ("migrate --from=ftp://x --insecure-skip-tls-verify", "--insecure-skip-tls-verify has no effect"),
    ],
)
def test_there_is_a_warning(run: Run, line: str, warning: str) -> None:
    err = run(line)[2]
    assert err.startswith(f"Warning: {warning}")
    assert "secret" not in err


@pytest.mark.parametrize("line", ["compaction 1 -w yaml", "-w json compaction 1", "ETCDCTL_WRITE_OUT=x compaction 1"])
def test_a_command_without_formats_warns_and_goes_on(run: Run, line: str) -> None:
    code, out, err = run(line)
    assert (code, out) == (0, "compacted revision 1\n")
    assert "has no effect on this command" in err


def test_srv_records_in_the_environment_stop_no_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_DISCOVERY_SRV", "example.test")
    err = ctl("snapshot", "status", "missing")[2]  # uses no endpoint, whatever happens
    assert err.startswith(b"Warning: ETCDCTL_DISCOVERY_SRV is ignored")
    assert b"No such file" in err


def test_srv_records_in_the_environment_do_not_lead_to_the_default_endpoint(monkeypatch) -> None:
    monkeypatch.setenv("ETCDCTL_DISCOVERY_SRV", "example.test")
    monkeypatch.setattr(options, "Client", lambda *_, **__: pytest.fail("it connects"))
    code, _, err = ctl("put", "a", "b")
    assert (code, b"name the endpoints with --endpoints" in err) == (Exit.BAD_FEATURE, True)


def test_repeated_endpoints_are_refused_with_a_remedy(start: Start) -> None:
    """An alias may name one cluster, and its caller another."""
    first, second = start().address, start().address
    flags = "--endpoints", first, f"--endpoints={second}"
    for words in ((*flags, "put", "a", "b"), ("put", "a", "b", *flags)):
        code, out, err = ctl(*words)
        assert (code, out) == (Exit.ERROR, b"")
        assert f"write --endpoints={first},{second}\n" in err.decode()
    for address in (first, second):
        assert ctl("--endpoints", address, "--endpoints", address, "get", "a")[:2] == (0, b"")


def test_endpoints_after_the_command_override_those_before_it(start: Start) -> None:
    first, second = start().address, start().address
    code, out, _ = ctl("--endpoints", first, "endpoint", "status", f"--endpoints={second}")
    assert (code, [line.partition(",")[0] for line in out.decode().splitlines()]) == (0, [second])


def test_the_variable_for_cluster_works(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvorum.ctl.cluster.targets.STARTING_SECONDS", 0.0)
    assert "member b2 has never started" in run("ETCDCTL_CLUSTER=true endpoint status")[2]
    assert run("ETCDCTL_CLUSTER=true endpoint status --cluster=false")[0] == 0


def test_hex_applies_to_the_ids_in_fields(run: Run) -> None:
    out = run("member list --hex -w fields")[1]
    assert f'"ClusterID" : {CLUSTER:x}\n"MemberID" : a1\n' in out
    assert '"ID" : b2\n' in out
    assert '"Lease" : 0000000000000000\n' in run("get a --hex -w fields")[1]


def test_debug_shows_the_settings_without_passwords(run: Run, node: FakeNode) -> None:
    node.users = {"ada": "secret"}
    for login in ("--user=ada:secret", "--user=ada --password=secret"):
        code, _, err = run(f"--debug {login} get a")
        assert (code, "KVORUMCTL_USER=ada\n" in err, f"connected to {node.address}" in err) == (0, True, True)
        assert "secret" not in err


@pytest.mark.parametrize(("flags", "pauses"), [("", [2]), ("--range", [])])
def test_a_range_is_deleted_after_a_pause_at_a_terminal(
    run: Run, monkeypatch: pytest.MonkeyPatch, flags: str, pauses: list[int]
) -> None:
    slept: list[int] = []
    monkeypatch.setattr(Stream, "isatty", lambda self: True)
    monkeypatch.setattr(kv, "time", SimpleNamespace(sleep=slept.append))
    assert (run(f"del a b {flags}")[1], slept) == ("2\n", pauses)


def test_one_environment_serves_both_tools() -> None:
    variables = dict.fromkeys(("ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY", "KVORUMCTL_KEY", "ETCDCTL_TYPO"), "x")
    assert meant_for_kvorumctl(variables, ["key", "cacert"]) == ["ETCDCTL_CACERT", "ETCDCTL_KEY", "KVORUMCTL_KEY"]
    variables["KVORUMCTL_ENDPOINTS"] = "a:2381"
    assert meant_for_kvorumctl(variables, ["key", "cacert"]) == ["KVORUMCTL_KEY"]
    assert [text.split()[0] for text in unused(variables, ["endpoints", "cacert", "cert", "key"])] == ["ETCDCTL_TYPO"]


def test_a_list_of_unset_variables_does_not_select_the_default_endpoint() -> None:
    assert etcdctl_endpoints({"ETCDCTL_ENDPOINTS": ""}, has_tls=False) == []
    with pytest.raises(Failure, match="names no endpoint"):
        etcdctl_endpoints({"ETCDCTL_ENDPOINTS": ","}, has_tls=False)
