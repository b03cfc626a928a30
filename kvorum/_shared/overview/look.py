"""The style sheet and the HTML formatting that a node's status page and the web console share. Pure."""

from __future__ import annotations

import re
from html import escape

STYLE = """
:root {
  color-scheme: light dark;
  --page: #f5f6f8; --card: #fff; --text: #1b2230; --faint: #5d6779; --line: #e1e5ec; --hover: #f3f6fb;
  --bar: #16233b; --accent: #1f5fd0; --on-accent: #fff; --accent-tint: #e8f0fd;
  --good: #15713a; --good-tint: #e4f6ea; --bad: #b3261e; --bad-tint: #fdeceb; --warn: #7d5200; --warn-tint: #fff4d9;
  --mono: ui-monospace, "SF Mono", Menlo, Consolas, "DejaVu Sans Mono", monospace;
}
@media (prefers-color-scheme: dark) {
  :root {
    --page: #0f141c; --card: #171e29; --text: #e2e7ef; --faint: #97a2b5; --line: #293343; --hover: #1d2634;
    --bar: #0a0e15; --accent: #7cadff; --on-accent: #0b1626; --accent-tint: #182a47;
    --good: #6fd693; --good-tint: #14301f; --bad: #ff958c; --bad-tint: #3a1a19; --warn: #f0c35c; --warn-tint: #352b10;
  }
}
* { box-sizing: border-box }
body { margin: 0; color: var(--text); background: var(--page); font: 14px/1.5 system-ui, "Liberation Sans", sans-serif }
a { color: var(--accent); text-decoration: none } a:hover { text-decoration: underline }
:focus-visible { outline: 2px solid var(--accent); outline-offset: 2px }
code { font: .92em var(--mono) }
.bar { display: flex; flex-wrap: wrap; align-items: center; gap: 0 24px; padding: 0 24px; background: var(--bar) }
.bar, .bar a { color: #b4c0d4 }
.bar .brand { color: #fff; font-size: 17px; font-weight: 700; line-height: 52px }
.bar nav { display: flex; flex-wrap: wrap; gap: 0 4px }
.bar nav a { padding: 14px 12px 12px; border-bottom: 3px solid transparent; font-weight: 600; outline-offset: -4px }
.bar nav a:hover, .bar nav a[aria-current] { color: #fff; text-decoration: none }
.bar nav a[aria-current] { border-color: #7cadff }
main { max-width: 1200px; margin: 0 auto; padding: 24px }
h1 { margin: 0; font-size: 22px; line-height: 1.3; overflow-wrap: anywhere }
h2 { margin: 28px 0 10px; font-size: 16px }
.facts, .faint { color: var(--faint) } .facts { margin: 4px 0 16px; overflow-wrap: anywhere }
.card { margin-bottom: 16px; background: var(--card); border: 1px solid var(--line); border-radius: 8px }
.wide { overflow-x: auto }
table { width: 100%; border-collapse: collapse; font-variant-numeric: tabular-nums }
th, td { padding: 9px 14px; text-align: left } td { border-top: 1px solid var(--line) }
th { color: var(--faint); font-size: 11.5px; font-weight: 600; letter-spacing: .03em; white-space: nowrap }
.figures th, .figures td { padding-inline: 10px; white-space: nowrap } .figures td:first-child { font-weight: 600 }
.figures tr > :nth-child(5) { white-space: normal }
.figures tr > :is(:nth-child(4), :nth-child(n+7)), .right { text-align: right; white-space: nowrap }
.notice { margin: 0 0 16px; padding: 11px 16px; border-radius: 8px; overflow-wrap: anywhere }
.notice { background: var(--accent-tint); border-left: 4px solid var(--accent) }
.notice.well { background: var(--good-tint); border-color: var(--good) }
.notice.caution { background: var(--warn-tint); border-color: var(--warn) }
.notice.problem { background: var(--bad-tint); border-color: var(--bad) }
.legend { display: grid; grid-template-columns: repeat(auto-fit, minmax(min(330px, 100%), 1fr)); gap: 2px 24px }
.legend { margin: 0; color: var(--faint); font-size: 12.5px }
.legend dt, .legend dd { display: inline; margin: 0 } .legend dt { margin-right: 6px; font-weight: 600 }
#note { margin: 0; padding: 10px 24px; font-weight: 600 }
#note { color: #fff; background: #b3261e } #note:empty { display: none }
#note:not(:empty) + main { opacity: .5 } #note:not(:empty) + main .well { display: none }
@media (min-width: 701px) { #note { position: sticky; top: 0; z-index: 1 } }
@media (max-width: 700px) { main { padding: 16px 12px } .bar { padding: 0 12px; gap: 0 8px } th, td { padding: 8px } }
"""


def prose(text: str) -> str:
    """A message as HTML, with its `commands` as code."""
    return re.sub("`([^`]+)`", r"<code>\1</code>", escape(text))
