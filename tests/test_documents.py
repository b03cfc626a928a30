"""Links in Markdown files, and repository paths in documents, comments and messages, lead somewhere. So do the
functions and classes that docs/internals/architecture.md and the pages of its subsystems name."""

from __future__ import annotations

import ast
import os
import re
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.support import manual

pytestmark = pytest.mark.xdist_group("documents")  # one process reads each file once
ROOT = Path(__file__).parents[1]
FOLDERS = ("kvorum", "cluster", "storage", "native", "tests", "ops", "docs", "bindings")
SUFFIXES = ("py", "pyi", "md", "c", "h", "sh", "proto", "toml", "yml", "yaml", "go", "js", "txt", "service", "timer")
PATH_SUFFIXES = (*SUFFIXES, "json", "png", "svg", "mod")

BUILT = re.compile(
    r"native/(compiled|build_san|_[\w*]+\.c)(/|$)|ops/bench/bin(/|$)"
    r"|.*/(__pycache__|node_modules|target)(/|$)|bindings/(node/build|node/src/generated|minimal/kvorumpb)(/|$)"
)
"""Build products. They are not searched, and text may name them before they exist."""
PLACEHOLDER = re.compile(r"/[A-Z]+/")
"""A folder in capitals stands for a variable part of a path."""
KEY_PREFIX = "kvorum/migration/"
"""The keys in which `kvorumctl migrate` records its progress. Their prefix looks like a folder."""
ARCHIVED = ROOT / "tests/releases"
"""Its subfolders have files of earlier releases, which name the paths of their time."""
HOST_MARKER = "cluster/deploy/settings.py: docs/deploy.md"
"""The playbook recognizes its files on hosts by a header with this former path, so the header cannot change."""
ARCHITECTURE = ROOT / "docs/internals/architecture.md"

PATH = re.compile(
    rf"(?<![\w./$%<>{{}}*-])(?:{'|'.join(FOLDERS)})/(?:[\w.*-]+/)*"
    rf"(?:[\w.*-]+\.(?:{'|'.join(PATH_SUFFIXES)})(?![\w/])(?:#[\w-]+)?|(?<=/)(?![\w*{{<$%\[(-]|\.\w))"
)
"""A file with a known suffix, or a folder with a trailing slash. Either may contain `*`."""
BARE_PAGE = re.compile(r"(?<![\w./*-])[A-Z][A-Z-]+\.md\b")
LINK = re.compile(r"(?<!\\)\[(?:[^\[\]]|\[[^\]]*\])*\]\(([^)\s]+)\)")
DEFINITION = re.compile(r"`([\w.]+)`\s+in\s+`([\w/]+\.(?:py|c))`")
"""A function, class or method, and the file that defines it."""


@cache
def texts() -> dict[Path, str]:
    """All text files of the repository except this one, whose examples are broken on purpose."""
    paths = [path for path in ROOT.iterdir() if path.is_file()]
    for folder in FOLDERS:
        for directory, subfolders, names in os.walk(ROOT / folder):
            relative = Path(directory).relative_to(ROOT)
            subfolders[:] = [name for name in subfolders if not BUILT.match(f"{relative}/{name}")]
            if Path(directory) == ARCHIVED:
                subfolders.clear()
            paths += [Path(directory, name) for name in names if not BUILT.match(f"{relative}/{name}")]
    wanted = {"", ".in", *(f".{suffix}" for suffix in SUFFIXES)}
    paths = [path for path in sorted(paths) if path.suffix in wanted and path != Path(__file__)]
    return {path: path.read_text(encoding="utf-8", errors="replace") for path in paths if path.name[0] != "."}


def without_code_blocks(markdown: str) -> str:
    return re.sub(r"^ *```.*?^ *```", "", markdown, flags=re.S | re.M)


@cache
def anchors(page: Path) -> set[str]:
    """The anchors that GitHub derives from the page's headings, and explicit ones."""
    text = without_code_blocks(page.read_text(encoding="utf-8"))
    headings = re.findall(r"^#+ (.+)$", text, re.M)
    counts = Counter(re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings)
    repeated = {f"{slug}-{number}" for slug, count in counts.items() for number in range(1, count)}
    return {*counts, *repeated, *re.findall(r'<a (?:id|name)="([^"]+)"', text)}


def exists(path: Path, anchor: str) -> bool:
    return path.exists() and (not anchor or path.suffix != ".md" or anchor in anchors(path))


def broken_links(page: Path, markdown: str) -> Iterator[str]:
    prose = re.sub(r"`[^`\n]*`", "", without_code_blocks(markdown))
    for target in LINK.findall(prose):
        name, _, anchor = target.partition("#")
        if not re.match(r"[a-z]+:", target) and not exists(page.parent / name if name else page, anchor):
            yield target


def broken_paths(root: Path, text: str, page_names: set[str]) -> Iterator[str]:
    for mention in PATH.findall(text):
        name, _, anchor = mention.partition("#")
        if BUILT.match(name) or PLACEHOLDER.search(name) or name == KEY_PREFIX:
            continue
        if not (any(root.glob(name)) if "*" in name else exists(root / name, anchor)):
            yield mention
    yield from (name for name in BARE_PAGE.findall(text) if name not in page_names)


def definitions(source: Path) -> set[str]:
    """The functions of a C file, or the functions, classes and `Class.method`s of a Python file."""
    text = source.read_text(encoding="utf-8")
    if source.suffix == ".c":
        return set(re.findall(r"^\w[\w *]*\b(\w+)\([^;{]*\{", text, re.M))
    kinds = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
    outer = [node for node in ast.parse(text).body if isinstance(node, kinds)]
    methods = {f"{node.name}.{inner.name}" for node in outer for inner in node.body if isinstance(inner, kinds)}
    return {node.name for node in outer} | methods


def undefined_names(root: Path, markdown: str) -> list[str]:
    return [name for name, path in DEFINITION.findall(markdown) if name not in definitions(root / path)]


def test_markdown_links_and_anchors_exist() -> None:
    pages = {path: text for path, text in texts().items() if path.suffix == ".md"}
    assert ROOT / "docs/install/server.md" in pages
    broken = [f"{page.relative_to(ROOT)}: {link}" for page, text in pages.items() for link in broken_links(page, text)]
    assert not broken, "\n".join(broken)


def test_repository_paths_exist() -> None:
    assert {ROOT / "Makefile", ROOT / "ops/install", ROOT / "cluster/supervisor/supervisor.py"} <= texts().keys()
    page_names = {path.name for path in texts()}
    broken = {
        f"{path.relative_to(ROOT)}: {mention}"
        for path, text in texts().items()
        for mention in broken_paths(ROOT, text, page_names)
    }
    assert broken == {HOST_MARKER}, "\n".join(sorted(broken - {HOST_MARKER}))


def test_the_architecture_names_real_functions() -> None:
    steps = re.split(r"^\d+\. ", manual.section("A tour of the code"), flags=re.M)[1:]
    assert steps
    assert all(DEFINITION.search(step) for step in steps)
    subsystems = [ARCHITECTURE.parent / link for link in LINK.findall(manual.section("Subsystems", "architecture"))]
    for page in (ARCHITECTURE, *subsystems):
        assert undefined_names(ROOT, texts()[page]) == [], page


def test_the_architecture_ends_after_the_design_choices() -> None:
    text = texts()[ARCHITECTURE]
    assert re.findall(r"^##+ (.+)$", text, re.M)[-2:] == ["Design choices", "Subsystems"]
    assert len(text.split()) <= 2000


def test_a_name_that_a_file_only_uses_is_undefined(tmp_path: Path) -> None:
    (tmp_path / "a.py").write_text("from b import used\nclass A:\n    def run(self): used()\nclass B: ...\n")
    (tmp_path / "a.c").write_text("int declared(void);\nvoid *run(int a,\n    int b) {\n    if (called()) {}\n}\n")
    good = "`A` in `a.py`, `A.run` in `a.py`, `run` in `a.c`"
    bad = "`B.run` in\n   `a.py`, `used` in `a.py`, `declared` in `a.c`, `called` in `a.c`"
    assert undefined_names(tmp_path, f"{good}, {bad}") == ["B.run", "used", "declared", "called"]


def test_the_index_lists_every_page() -> None:
    index = ROOT / "docs/README.md"
    listed = {(index.parent / link).resolve() for link in LINK.findall(texts()[index])}
    assert {*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")} - listed == {index}


def test_what_released_messages_link_to_stays() -> None:
    assert anchors(ROOT / "docs/operations.md") >= {
        "a-member-that-is-not-ready",
        "continue-after-the-loss-of-the-majority",
        "if-lost-members-return",
        "recover-from-a-nospace-alarm",
        "repair-a-damaged-store",
        "replace-a-member",
    }


def test_the_readme_is_short() -> None:
    assert len(texts()[ROOT / "README.md"].splitlines()) <= 100


def test_sections_that_messages_quote_exist() -> None:
    quoted = re.findall(r'"([A-Z][\w ]+)" in \{RUNBOOK\}', "".join(texts().values()))
    assert quoted
    assert set(quoted) <= set(re.findall(r"^## (.+)$", texts()[ROOT / "docs/operations.md"], re.M))


def test_the_checks_find_what_is_broken(tmp_path: Path) -> None:
    page = tmp_path / "docs/a.md"
    page.parent.mkdir()
    page.write_text("# One `two`, three\n```sh\n# comment\n```\n")
    links = "[a](#one-two-three) [`b`](a.md#comment) ![c](c.png) [d\ne](b.md) [f](https://example.com) `[g](h)`"
    assert list(broken_links(page, links)) == ["a.md#comment", "c.png", "b.md"]
    good = "docs/a.md, docs/*.md, docs/ and /etc/kvorum/kvorum.toml; native/compiled/ README.md"
    bad = ["docs/b.md", "docs/a.md#comment", "ops/", "docs/*.py", "GONE.md"]
    assert list(broken_paths(tmp_path, f"{good} ({'. '.join(bad)})", {"README.md"})) == bad
