"""Sphinx's settings for `make site`. The pages are the repository's Markdown, unchanged."""

from __future__ import annotations

import re

from sphinx.application import Sphinx

from kvorum import __version__

project, release = "kvorum", __version__
root_doc = "docs/README"
include_patterns = ["*.md", "docs", "docs/*.md"]
extensions = ["myst_parser", "sphinxcontrib.mermaid"]
myst_heading_anchors = 4
myst_fence_as_directive = ["mermaid"]
mermaid_fullscreen = False
highlight_language = "none"
html_theme = "furo"
html_show_copyright = False


def _add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    """Each section of the index becomes a group in the sidebar."""
    if page == root_doc:
        for group, text in re.findall(r"^## (.+)\n([^#]*)", source[0], re.M):
            pages = "\n".join(re.findall(r"\]\((.+?)\.md\)", text))
            source[0] += f"\n```{{toctree}}\n:hidden:\n:caption: {group}\n\n{pages}\n```\n"


def _write_entrance(app: Sphinx, error: Exception | None) -> None:
    if error is None:
        (app.outdir / "index.html").write_text(f'<meta http-equiv="refresh" content="0; url={root_doc}.html">\n')


def setup(app: Sphinx) -> None:
    app.connect("build-finished", _write_entrance)
    app.connect("source-read", _add_navigation)
