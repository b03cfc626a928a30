"""kvorumctl beside a bystander: with a slip in its words, a signal, a closed output, or twice at once.

After each run the bystander is unchanged, no secret is printed, and exit code 0 means that the work is done.
"""

import os
import re
import signal
import socket
import sys
import tempfile
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from subprocess import DEVNULL

import click
import pytest

from kvorum.ctl.base.errors import Exit
from tests.conftest import environment
from tests.slips import kvorumctl_signalled
from tests.slips.kvorumctl_world import RECIPES, Servers, World, commands
from tests.support.children import Child
from tests.support.ctl import ctl
from tests.system.harness.cluster import ROOT
from tests.timing import HANG_SECONDS, eventually

pytestmark = pytest.mark.integration

SIGNALS = [signal.SIGTERM, signal.SIGINT, signal.SIGHUP]
FINITE = [path for path, recipe in RECIPES.items() if not recipe.is_endless]
ENDLESS = [path for path, recipe in RECIPES.items() if recipe.is_endless]
KEY = "JTKVSB%%)wK0E.X)V>+}o?pNmC{O&4W4b!Ni{Lh6"
"""A secret key in Z85, from ZeroMQ's documentation."""
POINTS = (1, 2, 3, 4, 6, 9, 13, 19, 28)
"""A command gets a signal at each of these points that it reaches."""

each_signal = pytest.mark.parametrize("number", SIGNALS, ids=[number.name for number in SIGNALS])


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with Servers(tmp_path_factory.mktemp("slips")) as servers:
        yield servers


@pytest.fixture
def new_world(servers, tmp_path, monkeypatch):
    numbers = count()

    def new():
        world = World(servers, tmp_path / str(next(numbers)))
        monkeypatch.chdir(world.directory)
        for name, value in world.variables.items():
            monkeypatch.setenv(name, value)
        return world

    return new


class Run(ExitStack):
    """A process of kvorumctl, whose output goes to files."""

    def __init__(self, world, words, program=("kvorum.ctl.main",), shell="", stdout=None):
        super().__init__()
        self._files = [self.enter_context(tempfile.NamedTemporaryFile(dir=world.directory.parent)) for _ in range(2)]  # noqa: SIM115
        command = ["env", "--default-signal", "sh", "-c", f'exec "$@" {shell}', "sh", sys.executable, "-m", *program]
        variables = environment(PYTHONPATH=str(ROOT), **world.variables)
        streams = {"stdin": DEVNULL, "stdout": stdout or self._files[0], "stderr": self._files[1]}
        self.process = self.enter_context(Child([*command, *words], env=variables, **streams))

    @property
    def out(self):
        return Path(self._files[0].name).read_text()

    @property
    def err(self):
        return Path(self._files[1].name).read_text()

    def end(self, world, recipe, number=signal.SIGTERM):
        """Wait for the end, and judge the run. An endless command gets the signal once it is at work."""
        was_at_work = False
        if recipe.is_endless:
            eventually(lambda: self.process.poll() is not None or recipe.is_done(world, self.out))
            was_at_work = self.process.poll() is None
            self.process.send_signal(number)
        code = self.process.wait(HANG_SECONDS)
        assert code or was_at_work or recipe.is_done(world, self.out), f"0, but not done: {self.out}{self.err}"
        return code


def slips(words, recipe):
    """The words with each text empty, and with each prefix without its slash."""
    for position, word in enumerate(words):
        if position and not word.startswith("-") and not recipe.is_etcdctls:
            for slip in {"", word.removesuffix("/")} - {word}:
                yield [*words[:position], slip, *words[position + 1 :]]


@pytest.mark.parametrize("write_out", ["simple", "json"])
@pytest.mark.parametrize("path", FINITE)
def test_the_recipe_does_its_work(new_world, path, write_out, monkeypatch):
    recipe, world = RECIPES[path], new_world()
    monkeypatch.setenv("ETCDCTL_WRITE_OUT", write_out)
    code, out, err = ctl(*world.words(recipe))
    world.assert_harmless(recipe, (out + err).decode())
    if write_out == "simple":
        assert (code, bool(recipe.is_done(world, out.decode()))) == (0, True), (out, err)


@pytest.mark.parametrize("path", FINITE)
def test_an_empty_word_or_a_prefix_without_its_slash(new_world, path):
    recipe = RECIPES[path]
    for number, _ in enumerate(slips(recipe.line.split(), recipe)):
        world = new_world()
        words = list(slips(world.words(recipe), recipe))[number]
        code, out, err = ctl(*words)
        print(words, code, out, err)
        world.assert_harmless(recipe, (out + err).decode())
        assert code or recipe.is_done(world, out.decode())


@pytest.mark.parametrize("path", ["check perf", "check datascale"])
def test_a_check_deletes_only_its_own_keys(new_world, path):
    recipe, world = RECIPES[path], new_world()
    with Run(world, [word.removesuffix("/") for word in world.words(recipe)]) as run:
        eventually(lambda: world.ours.get_prefix_response("applied", count_only=True).count)
        world.ours.put("applied-science/key", "another application's")
        run.process.terminate()
        assert run.process.wait(HANG_SECONDS) == -signal.SIGTERM
    assert [kv.key for kv in world.ours.get_prefix_response("applied").kvs] == [b"applied-science/key"]


def secret_options():
    """Each option that takes the path of a secret, with a command. The global ones go with `get`."""
    for path, command in commands().items():
        for param in command.params:
            is_own = param.expose_value or path == "get"
            is_text = isinstance(param, click.Option) and not param.is_flag
            if is_own and is_text and re.search("key$|identit|password-file", param.opts[0]):
                yield path, param.opts[0]


@pytest.mark.parametrize(("path", "option"), list(secret_options()))
def test_a_secret_in_place_of_its_path_is_not_printed(new_world, path, option):
    world = new_world()
    words = [word.replace("http://", "https://") for word in world.words(RECIPES[path])]
    if option == "--age-identity" and path != "backup verify":
        words += ["--archive", "archive"]
    if option == "--password-file":
        words += ["--user", "root"]
    _, out, err = ctl("--debug", *words, f"{option}={KEY}")
    assert KEY not in (out + err).decode()


@pytest.mark.soak(except_for=["import-SIGTERM", "snapshot save-SIGTERM"])
@each_signal
@pytest.mark.parametrize("path", FINITE)
def test_a_signal_at_each_point(new_world, path, number):
    recipe = RECIPES[path]
    for point in POINTS:
        world = new_world()
        with Run(world, world.words(recipe), (kvorumctl_signalled.__name__, str(int(number)), str(point))) as run:
            run.end(world, recipe)
            world.assert_harmless(recipe, run.out + run.err)
            if kvorumctl_signalled.SENT not in run.err:
                assert point > 1, "the command has no point"
                break


@pytest.mark.soak(except_for=["elect-SIGHUP", "make-mirror-SIGTERM"])
@each_signal
@pytest.mark.parametrize("path", ENDLESS)
def test_a_signal_ends_an_endless_command(new_world, path, number):
    recipe, world = RECIPES[path], new_world()
    with Run(world, world.words(recipe)) as run:
        eventually(lambda: recipe.is_done(world, run.out))
        code = run.end(world, recipe, number)
        world.assert_harmless(recipe, run.out + run.err)
    assert code != 0 or path in ("elect", "ui", "backup run"), "only a service has done its work when it is stopped"
    for prefix in ("leader/", "applied/"):
        assert world.ours.get_prefix_response(prefix, count_only=True).count == 0


def stopped_at_a_silent_server(world, line):
    """Send SIGTERM to a command that waits for its server, and return the exit code."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(HANG_SECONDS)
        flags = [f"--endpoints=tcp://127.0.0.1:{server.getsockname()[1]}", "--command-timeout=1h"]
        with Run(world, [*line.split(), *flags]) as run, server.accept()[0]:
            run.process.terminate()
            return run.process.wait(HANG_SECONDS)


@pytest.mark.soak(except_for=["check health"])
@pytest.mark.parametrize("line", ["check health", "snapshot rotate snapshots", "member can-stop a", "endpoint health"])
def test_a_silent_server_does_not_delay_the_end(new_world, line):
    assert stopped_at_a_silent_server(new_world(), line) == -signal.SIGTERM


def test_an_agent_that_has_backed_up_nothing_fails(new_world, ports):
    with Run(new_world(), ["backup", "run", "new-archive", f"--endpoints=tcp://127.0.0.1:{ports.base}"]) as run:
        eventually(lambda: "will retry" in run.err)
        run.process.terminate()
        assert run.process.wait(HANG_SECONDS) == Exit.INTERRUPTED
        assert "stopped before" in run.err


@pytest.mark.soak(except_for=["export-closed", "export-full", "undo-unread"])
@pytest.mark.parametrize("how", ["unread", "closed", "full"])
@pytest.mark.parametrize("path", RECIPES)
def test_its_output_is_lost(new_world, path, how):
    recipe, world = RECIPES[path], new_world()
    reader, writer = os.pipe()
    os.close(reader)
    shell = {"unread": "", "closed": ">&-", "full": ">/dev/full"}[how]
    with open(writer, "wb") as pipe, Run(world, world.words(recipe), shell=shell, stdout=pipe) as run:
        run.end(world, recipe)
        world.assert_harmless(recipe, run.err)


@pytest.mark.soak(except_for=["snapshot save", "import"])
@pytest.mark.parametrize("path", RECIPES)
def test_twice_at_once(new_world, path):
    recipe, world = RECIPES[path], new_world()
    words = world.words(recipe)
    with Run(world, words) as first, Run(world, words) as second:
        if path == "elect":  # the second one waits until the first has ended
            eventually(lambda: first.out or second.out)
        for run in sorted((first, second), key=lambda run: not run.out):
            run.end(world, recipe)
        world.assert_harmless(recipe, first.out + first.err + second.out + second.err)
