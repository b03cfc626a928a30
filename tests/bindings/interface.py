"""Lists the public interface of the built Node and Java clients, and records it in tests/releases/.

    python -m tests.bindings.interface                  the working tree, after a deliberate addition
    python -m tests.bindings.interface RELEASE TREE     a release; TREE is a checkout of it after `make bindings`

Each line is one promise, so a new name, overload or optional parameter only adds lines. No list may shrink.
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


def observe(language: str, tree: Path = ROOT) -> set[str]:
    folder = tree / "bindings" / language
    return node(folder / "build" / "src") if language == "node" else java(folder / "target" / "classes")


def missing(folder: str, language: str, present: set[str]) -> list[str]:
    """The recorded lines that no longer hold."""
    return sorted(compatibility.recorded(folder, language) - present)


def main(arguments: list[str]) -> None:
    if len(arguments) not in (0, 2):
        sys.exit(__doc__)
    folder, tree = arguments or (PRESENT, ROOT)
    for language in ("node", "java"):
        lines, path = observe(language, Path(tree).absolute()), compatibility.path(folder, language)
        if path.exists() and (lost := missing(folder, language, lines)):
            sys.exit("\n".join(("The interface may only grow, but it has lost:", *lost)))
        path.write_text("".join(f"{line}\n" for line in sorted(lines)))


if __name__ == "__main__":
    main(sys.argv[1:])
