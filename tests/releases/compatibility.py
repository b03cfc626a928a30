"""Reads the recorded lists, and decides whether the present interface still has all that one of them promises."""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Collection
from pathlib import Path

import kvorum
from tests.releases import listing

HERE = Path(__file__).parent
PRESENT = "present"
"""The folder with the lists of the working tree."""
RELEASE = "99a9b62"
"""The folder with the lists of the newest release, 0.8.0."""
FOLDERS = (RELEASE, PRESENT)
LISTS = ("python", "commands", "protocol", "routes", "metrics", "playbook")

LIFTED: dict[str, str] = {}
"""Limits and requirements that were lifted since RELEASE, which breaks no program: the recorded line, and the one that
replaces it."""

MOVED = {
    "kvorum.lease:Lease": "kvorum.sync.lease:Lease",
    "kvorum.pipeline:": "kvorum.sync.pipeline:",
    "kvorum.verbs:Options": "kvorum.core.api:Options",
    "kvorum.watcher:Events": "kvorum.sync.watch:Responses",
    "kvorum.watches:WatchOptions": "kvorum.core.watch:WatchOptions",
    "kvorum.watches:Watches.": "kvorum:Client.",
}
"""The lists have the members of a class under only one of its names. If REMOVED takes that name away, the members must
still hold under another: how the recorded lines begin, and how they begin now."""

REMOVED = {
    r"^kvorum\.aiolease:.*": "`kvorum.aiolease`",
    r"^kvorum\.lease:.*": "`kvorum.lease`",
    r"^kvorum\.pipeline:.*": "`kvorum.pipeline`",
    r"^kvorum\.recipes\.aioview:.*": "`kvorum.recipes.aioview`",
    r"^kvorum\.verbs:.*": "`kvorum.verbs`",
    r"^kvorum\.watcher:.*": "`kvorum.watcher`",
    r"^kvorum\.watches:.*": "`kvorum.watches`",
    r".*:Client\.ask\(.*": "`Client.ask()`",
    r".*:Pipeline\.ask\(.*": "`Pipeline.ask()`",
    r".*:Client\.read_stream\(ask\).*": "`Client.read_stream(ask=)`",
    r", shuffle=True(?=\))": "`Client(shuffle=)`",
    r"(?<=idempotent=False), again=False": "`Client.submit(again=)`",
    r".*:WatchResponse\.behind\(.*": "`WatchResponse.behind()`",
    r".*:Pending\.seen .*": "`Pending.seen`",
    r".*:(Events|Responses)\.take\(.*": "`Responses.take()`",
    r".*:Call\.(again|begun|notify|parked|tries) .*": "`Call.again`, `begun`, `notify`, `parked`, `tries`",
    r"^kvorum\.core\.api:describe\(.*": "`kvorum.core.api.describe()`",
    r"^CurveOptions\.serverKey: string$": "`CurveOptions.serverKey`",
    r"^message AuthRules\b.*": "`AuthRules`",
}
"""The deliberate breaks since RELEASE. A key is a regular expression for what the recorded lines lose: whole lines, or
one parameter. Its value is the words with which the changelog's first section names the break."""

_CALLABLE = re.compile(r"([\w.:]+)\((.*)\)")
_KIND = re.compile(r"( async generator| async| coroutine| generator| property)?$")
_REFINEMENTS = {("", " property"), (" async", " coroutine")}
"""The changes of kind that break no program: an attribute becomes a property, or a function that returns a coroutine
becomes a coroutine function."""


def path(folder: str, name: str) -> Path:
    return HERE / folder / f"{name}.txt"


def recorded(folder: str, name: str) -> set[str]:
    """The lines of a list that must still hold."""
    text = path(folder, name).read_text()
    for before, now in MOVED.items():
        text = text.replace(before, now)
    upgrade_steps = newest_changes()
    for pattern, words in REMOVED.items():
        if words in upgrade_steps:
            text = re.sub(pattern, "", text, flags=re.MULTILINE)
    return {LIFTED.get(line, line) for line in text.splitlines() if line}


def newest_changes() -> str:
    """The changelog's section for the version of the working tree."""
    changelog = (HERE.parents[1] / "CHANGELOG.md").read_text()
    return changelog.partition(f"\n## {kvorum.__version__}\n")[2].partition("\n## ")[0]


def _split_kind(line: str) -> tuple[str, str]:
    kind = _KIND.search(line)[0]
    return line.removesuffix(kind), kind


def made_private() -> list[str]:
    """The names that PRESENT records and no `__all__` has. They may still work, but `import *` misses them."""
    return sorted(_names(recorded(PRESENT, "python")) - set(listing.public_names()))


def _names(lines: Collection[str]) -> set[str]:
    return {re.match(r"[\w.]+:\w+", line)[0] for line in lines}


def broken_python(lines: Collection[str]) -> list[str]:
    """The lines of a python.txt that no longer hold."""
    present = listing.python(_names(lines), repeat=True)
    by_name = defaultdict(list)
    for line in present:
        by_name[re.split(r"[( ]", line)[0]].append(line)
    return sorted(
        line
        for line in set(lines) - present
        if not any(satisfies(other, line) for other in by_name[re.split(r"[( ]", line)[0]])
    )


def satisfies(new: str, old: str) -> bool:
    """Whether every use that the line `old` allows means the same with the line `new`."""
    (old, old_kind), (new, new_kind) = _split_kind(old), _split_kind(new)
    if old_kind != new_kind and (old_kind, new_kind) not in _REFINEMENTS:
        return False
    before, after = _CALLABLE.fullmatch(old), _CALLABLE.fullmatch(new)
    if not before or not after:
        return old == new
    old_parameters, new_parameters = _parameters(before[2]), _parameters(after[2])
    for name, (position, default) in old_parameters.items():
        if name not in new_parameters:
            return False
        new_position, new_default = new_parameters[name]
        if position not in (None, new_position) or default not in (None, new_default):
            return False
    return all(default is not None for name, (_, default) in new_parameters.items() if name not in old_parameters)


def _parameters(text: str) -> dict[str, tuple[int | None, str | None]]:
    """Position and default by name. A keyword-only parameter has no position, and a required one no default."""
    arguments = ast.parse(f"lambda {text}: 0", mode="eval").body.args
    names = [f"#{i}" for i in range(len(arguments.posonlyargs))] + [argument.arg for argument in arguments.args]
    defaults = [None] * (len(names) - len(arguments.defaults)) + [ast.unparse(one) for one in arguments.defaults]
    found = {name: (i, default) for i, (name, default) in enumerate(zip(names, defaults, strict=True))}
    for argument, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True):
        found[argument.arg] = None, default and ast.unparse(default)
    if arguments.vararg:
        found["*"] = len(names), "()"
    if arguments.kwarg:
        found["**"] = None, "{}"
    return found
