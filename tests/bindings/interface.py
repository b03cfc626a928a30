"""Lists the public interface of the built Node and Java clients, and records it in tests/releases/present/.

    python -m tests.bindings.interface

Each line is one promise, so a new name, overload or optional parameter only adds lines. Nothing is written if
a recorded line is gone, unless the changelog names its removal (compatibility.REMOVED).
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

from tests.bindings.programs import NODE, QUICK_JVM, ROOT, run
from tests.releases import compatibility
from tests.releases.compatibility import PRESENT


def node(build: Path) -> set[str]:
    """`build` is the folder with index.js and its declarations."""
    script = Path(__file__).with_name("node_interface.js")
    return set(run(["node", str(script), str(build)], NODE, NODE_PATH=str(NODE / "node_modules")).splitlines())


def java(classes: Path) -> set[str]:
    """The public types in a folder of class files, with their public and protected members. The generated package
    io.kvorum.proto is omitted, because protocol.txt has its messages."""
    files = [str(path) for path in classes.rglob("*.class") if path.parent.name != "proto"]
    output = run(["javap", *(f"-J{flag}" for flag in QUICK_JVM), "-protected", "-constants", *files], classes)
    output = re.sub(r"\bjava\.lang\.|\bsynchronized ", "", output)
    lines = set()
    for head, body in re.findall(r"^(public [^\n]*) \{\n(.*?)^\}", output, re.M | re.S):
        name = re.search(r"(?:class|interface) ([\w.$]+)", head)[1]
        lines |= {f"{name}: {line.strip(' ;')}" for line in (head, *body.splitlines())}
    return lines


def observe(language: str) -> set[str]:
    folder = ROOT / "bindings" / language
    return node(folder / "build" / "src") if language == "node" else java(folder / "target" / "classes")


def missing(folder: str, language: str, present: set[str]) -> list[str]:
    """The recorded lines that no longer hold."""
    return sorted(compatibility.recorded(folder, language) - present)


def main() -> None:
    for language in ("node", "java"):
        lines = observe(language)
        if lost := missing(PRESENT, language, lines):
            sys.exit("\n".join(("The interface has lost lines that the changelog does not name:", *lost)))
        compatibility.path(PRESENT, language).write_text("".join(f"{line}\n" for line in sorted(lines)))


if __name__ == "__main__":
    main()
