"""The three kinds of cases. Each prepares its scene, and then measures itself."""

from __future__ import annotations

import html
import re
import sys
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode, urljoin, urlsplit

from ops.bench.backup import peak_mb
from ops.bench.systems import cpu_seconds, cpu_seconds_with_ended_children, descendants
from ops.bench.tools import programs
from ops.bench.tools.programs import Program, Usage
from ops.bench.tools.scene import Scene

REFRESH_SECONDS = 1.0
"""How often a page asks for a result that is not ready."""
Until = Callable[[Scene, Program], bool]


def with_members(scene: Scene, measure: Callable[[], Usage], *, writes: bool = False) -> Usage:
    """Add the CPU time that the members use meanwhile. With `writes`, fail if no key has changed."""
    scene.wait_quiet()
    revision = scene.revision
    pids = scene.pids()
    before = cpu_seconds_with_ended_children(pids)
    usage = measure()
    members = cpu_seconds_with_ended_children(pids) - before
    if writes and scene.revision == revision:
        raise RuntimeError("the case has changed no key")
    return usage._replace(cpu_seconds=usage.cpu_seconds + members)


@dataclass(frozen=True)
class Command:
    """A command of kvorumctl. Its texts can name attributes of the Scene, in braces."""

    name: str
    """The command, and the flags that tell this case from its other ones."""
    arguments: str = ""
    etcd: str = ""
    """The program of etcd that takes the same words."""
    needs: str = ""
    """What must exist, apart from the arguments."""
    at: str = "{endpoint}"
    input: str = "/dev/null"
    until: Until | None = None
    """For a command that runs until it is interrupted: whether it has done its work."""
    prints: str = ""
    """A text that must be near the end of the output."""
    writes: bool = False
    """Whether it must change keys. A command that finds nothing to do succeeds too."""
    variant: str = ""

    @property
    def title(self) -> str:
        return f"`{self.name}`{self.variant}"

    def measure(self, scene: Scene) -> Usage:
        self.needs.format_map(scene)
        input = Path(self.input.format_map(scene))
        words = [word.format_map(scene) for word in f"{self.name} {self.arguments}".split()]
        tool = scene.tool(self.etcd if scene.system == "etcd" else "", self.at.format_map(scene))

        def run() -> Usage:
            with programs.started([*tool, *words], scene.path, input) as program:
                if (until := self.until) is None:
                    return program.finish(text=self.prints.format_map(scene))
                program.wait_until(lambda: until(scene, program))
                return program.interrupt()

        return with_members(scene, run, writes=self.writes)


def printed(text: str) -> Until:
    return lambda scene, program: program.has_printed(text.format_map(scene))


def archived(scene: Scene, program: Program) -> bool:
    return scene.is_archived(Path(program.words[-1]))


def mirrored(scene: Scene, _: Program) -> bool:
    return bool(scene.clusters[-1].members[0].get(f"data/{scene.last}".encode()).kvs)


@dataclass(frozen=True)
class Recipe:
    name: str
    size: str
    """The attribute of the Scene that is passed to recipes.py."""
    etcd = ""

    @property
    def title(self) -> str:
        return f"recipe {self.name}"

    def measure(self, scene: Scene) -> Usage:
        program = str(Path(__file__).with_name("recipes.py"))

        def run() -> Usage:
            words = [sys.executable, "-P", program, self.name, scene.endpoint, str(scene[self.size])]
            with programs.started(words, scene.path) as recipe:
                return recipe.finish()

        return with_members(scene, run)


@dataclass(frozen=True)
class Page:
    """A page of a console that has just started. The start is not timed, and there is no browser.

    The texts are as for a Command.
    """

    name: str
    query: str = ""
    needs: str = ""
    submits: bool = False
    """Whether its form is sent too, which saves a value or confirms a plan."""
    etcd = ""

    @property
    def title(self) -> str:
        return f"page {self.name}{', submitted' if self.submits else ''}"

    def measure(self, scene: Scene) -> Usage:
        self.needs.format_map(scene)
        address = f"{self.name}?{self.query.format_map(scene)}"
        with programs.started([*scene.tool(), "ui", "--no-browser"], scene.path) as console:
            console.wait_until(lambda: console.has_printed("Ctrl-C"))
            url = console.output.read_text().split()[0].removesuffix("/") + address
            (pid,) = descendants(console.process.pid)

            def visit() -> Usage:
                before = cpu_seconds([pid])
                page = _complete(url)
                if self.submits:
                    _submit(url, page)
                return Usage(cpu_seconds([pid]) - before, peak_mb(pid))

            return with_members(scene, visit, writes=self.submits)


def _complete(url: str, form: bytes | None = None) -> str:
    """Load a page as a browser does: again while it is not ready, and with the further steps of a search."""
    origin = f"http://{urlsplit(url).netloc}"
    deadline = time.monotonic() + programs.SECONDS_MAX
    while time.monotonic() < deadline:
        request = urllib.request.Request(url, form, {"Origin": origin})
        with urllib.request.urlopen(request, timeout=programs.SECONDS_MAX) as response:
            page: str = response.read().decode()
            url = response.url
        form = None
        if problem := re.search(r'class="notice \w+" role="alert">(.+)', page):  # such as a plan that has stopped
            raise RuntimeError(f"{url} says: {problem[1]}")
        if following := re.search(r'id="following"[^>]* href="([^"]+)">', page):
            url = urljoin(url, html.unescape(following[1]))
        elif "Reading…" in page or "<progress " in page:
            time.sleep(REFRESH_SECONDS)
        else:
            return page
    raise RuntimeError(f"{url} is not complete after {programs.SECONDS_MAX:.0f} s")


def _submit(url: str, page: str) -> None:
    action = re.search(r'<form [^>]*method="post"[^>]* action="([^"]+)"', page)
    if action is None:
        raise RuntimeError(f"{url} has no form")
    editor = re.search(r"<textarea[^>]*>\n?(.*?)</textarea>", page, re.DOTALL)
    fields = {"form": "text", "value": html.unescape(editor[1]) + " "} if editor else {}
    _complete(urljoin(url, html.unescape(action[1])), urlencode(fields).encode())
