"""`kvorum` as a process: it gets a signal, loses its output, or runs twice at once."""

from __future__ import annotations

import os
import re
import signal
import sys
import urllib.request
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE, STDOUT

import pytest

import kvorum
from cluster.certificates import reading
from cluster.cli import local
from cluster.cli.main import main
from cluster.deploy import secrets_directory
from tests.conftest import environment
from tests.slips import kvorum_held
from tests.slips.bystander import SECRET
from tests.slips.kvorum_fixtures import built_fixture, world_fixture  # noqa: F401
from tests.slips.kvorum_world import KEY, PROGRAM, RECIPES, SECRET_SETTINGS, World, secured
from tests.support.children import Child
from tests.timing import HANG_SECONDS, eventually

pytestmark = pytest.mark.integration

SIGNALS = [signal.SIGTERM, signal.SIGINT, signal.SIGHUP]
LONG = [command for command, recipe in RECIPES.items() if recipe.writes or command == "snapshot verify"]
POINTS_MAX = 6
"""At how many of its first points a command is held. The failpoints of a restore have tests of their own."""

each_signal = pytest.mark.parametrize("number", SIGNALS, ids=[number.name for number in SIGNALS])


def start(words, program=PROGRAM, **streams):
    streams = {"stdin": DEVNULL, "stdout": PIPE, "stderr": PIPE} | streams
    variables = environment(PYTHONPATH=str(Path(__file__).parents[2]))
    return Child([*program, *words], env=variables, text=True, **streams)


@contextmanager
def held(words, point, stdin=os.devnull):
    """Yield the command's process when it is held at `point`, or None if it has fewer points."""
    with start(words, (sys.executable, "-m", kvorum_held.__name__, str(point), stdin), stdin=PIPE) as process:
        yield process if kvorum_held.HELD in process.stderr else None


def at_each_point(built, command, monkeypatch):
    """Yield a new world and the held process of the command, for each of its points."""
    parent = Path.cwd()
    for point in range(1, POINTS_MAX + 1):
        world = World(built, parent / f"point{point}")
        monkeypatch.chdir(world.directory)
        with held(RECIPES[command].words(command), point, RECIPES[command].stdin) as process:
            if process is None:
                assert point > 1, "the command was never held"
                return
            yield world, process


def ends_or_waits_for_a_lock(process):
    return process.poll() is not None or re.search(rf"-> FLOCK .* {process.pid} ", Path("/proc/locks").read_text())


@pytest.mark.soak(except_for=["keygen-SIGHUP", "export-SIGTERM"])
@each_signal
@pytest.mark.parametrize("command", LONG)
def test_an_interrupted_command_fails_and_leaves_its_whole_result_or_nothing(
    built, world, command, number, monkeypatch
):
    recipe = RECIPES[command]
    for copy, process in at_each_point(built, command, monkeypatch):
        process.send_signal(number)
        output, errors = process.communicate(timeout=HANG_SECONDS)
        assert process.returncode in (-number, 128 + number)
        copy.assert_harmless(output + errors)
        assert not [name for name in copy.created() if not re.fullmatch(r"out/(\w+\.\w+|restored)", name)]
        if command.startswith("snapshot restore") and not Path("out/restored/member.json").exists():
            assert main(recipe.words(command)) == 0, "the data directory may stay, but must not hinder the next run"
        if copy.created() or command == "cert renew":
            assert recipe.is_done(output)


@pytest.mark.soak(except_for=["cert renew"])
@pytest.mark.parametrize("command", LONG)
def test_two_runs_at_once_leave_the_whole_result_of_one(built, world, command, monkeypatch):
    recipe = RECIPES[command]
    for copy, first in at_each_point(built, command, monkeypatch):
        with start(recipe.words(command)) as second:
            eventually(lambda: ends_or_waits_for_a_lock(second))
            ended = [(*process.communicate(timeout=HANG_SECONDS), process.returncode) for process in (first, second)]
        copy.assert_harmless(str(ended))
        successes = [output for output, _, code in ended if code == 0]
        assert successes, ended
        assert all(map(recipe.is_done, successes))
        if copy.created():
            assert len(successes) == 1, "both claim the same new file"


def test_two_changes_of_a_file_of_cas_at_once_both_count(world):
    with (
        held(["cert", "trust", "certs/trusted.pem", "certs/new-ca"], 1) as first,
        start(["cert", "distrust", "certs/trusted.pem", "certs/old-ca"]) as second,
    ):
        eventually(lambda: ends_or_waits_for_a_lock(second))
        for process in (first, second):
            process.communicate(timeout=HANG_SECONDS)
    trusted, ca, new = (
        reading.certificates(Path(f"certs/{name}.pem").read_bytes()) for name in ("trusted", "ca", "new-ca")
    )
    assert (first.returncode, second.returncode, trusted) == (0, 0, ca + new)


def secrets():
    return secrets_directory.load("out/.hosts.secrets")


@pytest.mark.soak
@each_signal
def test_the_next_plan_of_a_deployment_completes_an_interrupted_one(built, world, number, monkeypatch, capsys):
    for copy, process in at_each_point(built, "deploy", monkeypatch):
        process.send_signal(number)
        output, errors = process.communicate(timeout=HANG_SECONDS)
        assert (process.returncode, output) == (-number, "")
        copy.assert_harmless(errors)
        with open("request.json") as request:
            monkeypatch.setattr(sys, "stdin", request)
            assert main(["deploy"]) == 0
        assert RECIPES["deploy"].is_done(capsys.readouterr().out)


def test_two_plans_of_a_deployment_at_once_hand_out_the_same_secrets(world):
    with (
        held(["deploy"], 2, "request.json") as first,
        open("request.json") as request,
        start(["deploy"], stdin=request) as second,
    ):
        eventually(lambda: ends_or_waits_for_a_lock(second))
        handed_out = secrets() if second.poll() == 0 else {}
        outputs = [process.communicate(timeout=HANG_SECONDS)[0] for process in (first, second)]
    assert all(map(RECIPES["deploy"].is_done, outputs))
    assert handed_out.items() <= secrets().items()


@contextmanager
def secured_member(ports):
    """Run a node whose root has the password in the file old. The file new has another."""
    for name in ("old", "new"):
        Path(name).write_text(f"{name}-{SECRET}")
    with start([*server_words("node", ports), "--root-password-file=old", "--bcrypt-cost=4"], stderr=DEVNULL) as node:
        eventually(lambda: is_healthy(ports))
        yield
        node.terminate()


def reset(file, **streams):
    return start(["reset-root-password", "--data-dir=out/node1", f"--password-file={file}"], **streams)


def valid_passwords(ports):
    """The names of those files of `secured_member` with whose password root can log in."""
    valid = []
    for name in ("old", "new"):
        endpoints = [f"127.0.0.1:{ports.base + local.STEP_NATIVE}"]
        client = kvorum.client(endpoints, user="root", password=Path(name).read_text(), timeout=HANG_SECONDS)
        with client, suppress(kvorum.errors.AuthFailed):
            client.get("a")
            valid.append(name)
    return valid


@pytest.mark.soak
def test_slips_with_a_reset_of_the_root_password(world, ports, closed_pipe):
    with secured_member(ports):
        os.mkfifo("pipe")
        for number in SIGNALS:
            with reset("pipe") as process:
                with open("pipe", "w") as pipe:
                    print("the first half", end="", file=pipe, flush=True)
                    process.send_signal(number)
                world.assert_harmless("".join(process.communicate(timeout=HANG_SECONDS)))
            assert (process.returncode, valid_passwords(ports)) == (-number, ["old"])

        with reset("new", stdout=closed_pipe) as process:
            world.assert_harmless(process.communicate(timeout=HANG_SECONDS)[1])
        assert (process.returncode, valid_passwords(ports)) == (128 + signal.SIGPIPE, ["new"])

        with reset("old") as first, reset("new") as second:
            for process in (first, second):
                world.assert_harmless("".join(process.communicate(timeout=HANG_SECONDS)))
        (valid,) = valid_passwords(ports)
        assert {"old": first, "new": second}[valid].returncode == 0


@pytest.mark.soak(except_for=["SIGTERM"])
@each_signal
def test_can_stop_passes_a_signal_on_and_fails_when_its_command_has_ended(world, number):
    wait = "for i in $(seq 1200); do sleep 0.05; done"
    script = f"trap 'echo signalled; read line; exit 0' TERM INT HUP; echo running; {wait}"
    with start([*RECIPES["can-stop"].words("can-stop"), "--", "sh", "-c", script], stdin=PIPE) as process:
        assert "running\n" in process.stdout
        process.send_signal(number)
        assert "signalled\n" in process.stdout
        assert process.poll() is None
        world.assert_harmless("".join(process.communicate(timeout=HANG_SECONDS)))
    assert process.returncode != 0


def server_words(command, ports):
    if command == "local":
        return ["local", "--nodes=1", f"--base-port={ports.base}"]
    nodes = local.layout(1, "out", ports.base)
    return local.arguments(nodes, nodes[0], {})


def is_healthy(ports):
    with urllib.request.urlopen(f"http://127.0.0.1:{ports.base + local.STEP_METRICS}/health", timeout=5) as response:
        return response.status == 200


def assert_stopped(world, process, ports):
    printed = process.communicate(timeout=HANG_SECONDS)  # the end of the pipes shows that all processes have ended
    assert process.returncode == 0
    assert not local.port_problem(local.layout(1, "out", ports.base))
    assert not [name for name in world.created() if not name.startswith("out/node1")]
    world.assert_harmless("".join(filter(None, printed)))


@pytest.mark.soak(except_for=["node-SIGHUP"])
@each_signal
@pytest.mark.parametrize("command", ["node", "local"])
def test_a_server_stops_at_a_signal(world, ports, command, number):
    with start(server_words(command, ports)) as process:
        eventually(lambda: is_healthy(ports))
        process.send_signal(number)
        assert_stopped(world, process, ports)


@pytest.mark.soak
@pytest.mark.parametrize("command", ["node", "local"])
def test_a_second_server_fails_and_leaves_the_first_alone(world, ports, command):
    with start(server_words(command, ports)) as first:
        eventually(lambda: is_healthy(ports))
        with start(server_words(command, ports)) as second:
            world.assert_harmless("".join(second.communicate(timeout=HANG_SECONDS)))
        assert second.returncode != 0
        assert is_healthy(ports)
        first.terminate()
        assert_stopped(world, first, ports)


@pytest.fixture
def closed_pipe():
    reader, writer = os.pipe()
    os.close(reader)
    yield writer
    os.close(writer)


@pytest.mark.soak
def test_a_node_serves_without_its_output(world, ports, closed_pipe):
    with start(server_words("node", ports), stdout=closed_pipe, stderr=closed_pipe) as process:
        eventually(lambda: is_healthy(ports))
        process.terminate()
        assert_stopped(world, process, ports)


@pytest.mark.soak
def test_a_local_cluster_that_cannot_print_its_endpoints_fails(world, ports, closed_pipe):
    with start(server_words("local", ports), stdout=closed_pipe) as process:
        world.assert_harmless(process.communicate(timeout=HANG_SECONDS)[1])
    assert process.returncode != 0
    assert not world.created()


@pytest.mark.soak(except_for=["key-file"])
@pytest.mark.parametrize("name", SECRET_SETTINGS)
def test_a_node_does_not_log_a_secret_in_place_of_its_path(world, ports, name):
    with start([*server_words("node", ports), *secured(name, KEY)], stderr=STDOUT) as process:
        printed = ""
        for line in process.stdout:
            printed += line
            if "No such file" in line:
                break
        process.terminate()
        printed += process.stdout.read()
    assert "No such file" in printed
    world.assert_harmless(printed)
