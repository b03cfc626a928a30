"""Extracts code blocks from the manual, so that tests can run them as they are written."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]


def section(title: str, page: str = "*") -> str:
    """The text below the only level-2 heading with this title in the README or in `page`.md, with subsections."""
    pattern = re.compile(rf"^## {re.escape(title)}\n(.*?)(?=^## |\Z)", re.S | re.M)
    pages = (*([ROOT / "README.md"] if page == "*" else []), *ROOT.glob(f"docs/**/{page}.md"))
    found: list[str] = [text for path in pages for text in pattern.findall(path.read_text(encoding="utf-8"))]
    assert len(found) == 1, f"the manual has {len(found)} sections called {title!r}"
    return found[0]


def blocks(text: str, language: str) -> list[str]:
    return [textwrap.dedent(block) for block in re.findall(rf"^ *```{language}\n(.*?)^ *```", text, re.S | re.M)]


def lines(block: str) -> list[str]:
    """The lines of a shell block. One that ends with a backslash is joined with the next."""
    return re.sub(r" +\\\n *", " ", block).splitlines()


def commands(title: str) -> list[str]:
    """All shell commands of a section, one per line."""
    return [line for block in blocks(section(title), "sh") for line in lines(block)]


def settings(title: str) -> str:
    """The only TOML block of a section."""
    (block,) = blocks(section(title), "toml")
    return block


def steps(title: str) -> Iterator[tuple[bool, str]]:
    """The commands of a numbered procedure, each with whether it runs on every machine or on one."""
    for step in re.split(r"^\d+\. ", section(title), flags=re.M)[1:]:
        for block in blocks(step, "sh"):
            every, one = "n every machine" in step, "n one machine" in step
            assert every != one, f"this step does not say on which machines it runs: {step}"
            yield from ((every, line) for line in lines(block))
