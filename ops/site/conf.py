"""Sphinx's settings for `make site`: the repository's Markdown, and the Python reference in docs/reference/."""

from __future__ import annotations

import html
import re
import shutil
from pathlib import Path
from typing import Any

from sphinx.application import Sphinx

from kvorum import __version__

MERMAID = Path(__file__).parent / "node_modules/@mermaid-js/tiny/dist/mermaid.tiny.js"
"""ops/develop.sh installs it. It is a classic script, because browsers load no modules into a page from a file."""
REFERENCE = (
    *("client", "asyncio", "options", "transactions", "results"),
    *("errors", "recipes", "undo", "testing", "low-level"),
)
"""The pages of docs/reference/, in the order of the sidebar."""

project, release = "kvorum", __version__
root_doc = "docs/README"
include_patterns = ["*.md", "docs", "docs/**"]
extensions = ["myst_parser", "ops.site.reference"]
myst_heading_anchors = 4
highlight_language = "none"
smartquotes = False  # it would turn the two hyphens of a flag into a dash
html_theme = "furo"
html_show_copyright = False
html_static_path = ["static"]
html_search_scorer = str(Path(__file__).with_name("scorer.js"))

autodoc_mock_imports = ["pytest"]
autodoc_member_order = "bysource"
autodoc_default_options = {
    "members": True,
    "undoc-members": True,
    # Members are shown with the class that inherits them, unless they come from one of these.
    "inherited-members": "object, tuple, list, dict, int, Enum, Mapping, BaseException, KvorumError, Event",
}
python_maximum_signature_line_length = 100
toc_object_entries_show_parents = "hide"


def _toctree(caption: str, pages: list[str]) -> str:
    return f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n" + "\n".join(pages) + "\n```\n"


def _add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    """Each section of the index that lists pages becomes a group in the sidebar, and so does the Python reference."""
    if page == root_doc:
        for group, text in re.findall(r"^## (.+)\n((?:(?!#).*\n)*)", source[0], re.M):
            if pages := re.findall(r"\]\((.+?)\.md\)", text):
                source[0] += _toctree(group, pages)
        source[0] += _toctree("Python reference", [f"reference/{name}" for name in REFERENCE])
    elif page == "docs/reference/python":  # these links would lead nowhere on a Git host
        links = "".join(f"- [](<{name}.rst>)\n" for name in REFERENCE)
        source[0] = source[0].replace("<!-- The site lists the pages of the reference here. -->\n", links)


def _mark_diagrams(app: Sphinx, page: str, source: list[str]) -> None:
    """Turn each Mermaid block into the element that static/diagrams.js draws."""
    source[0] = re.sub(
        r"^```mermaid\n(.*?)^```$",
        lambda block: f'<pre class="mermaid">\n{html.escape(block[1])}</pre>',
        source[0],
        flags=re.M | re.S,
    )


def _load_mermaid(app: Sphinx, page: str, template: str, context: dict[str, Any], doctree: Any) -> None:
    if '<pre class="mermaid">' in context.get("body", ""):
        app.add_js_file(MERMAID.name)
        app.add_js_file("diagrams.js")


def _finish(app: Sphinx, error: Exception | None) -> None:
    if error is None:
        shutil.copy(MERMAID, app.outdir / "_static")
        (app.outdir / "index.html").write_text(f'<meta http-equiv="refresh" content="0; url={root_doc}.html">\n')


def setup(app: Sphinx) -> None:
    app.connect("source-read", _add_navigation)
    app.connect("source-read", _mark_diagrams)
    app.connect("html-page-context", _load_mermaid)
    app.connect("build-finished", _finish)
