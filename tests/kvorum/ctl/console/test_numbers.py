"""A number that a command accepts has no separators: `--revision 2,105` names the revisions 2 and 105."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[4]
ACCEPTED = r"(?:revision|revision\.number|rev|pinned|first|last|version|index|term|ttl|id|lease|request_bytes\w*)"
END = rf"{ACCEPTED}(?:\"?\)|\"\]| [-+] 1\)?)?"
FILTER = r"\|\s*(?:commas|count_of)"
FORMAT = r":[<>\d]*[,_][.\w]*\}"
GROUPED = re.compile(rf"{END}\s*(?:{FILTER}|{FORMAT})", re.IGNORECASE)


@pytest.mark.parametrize(
    ("source", "is_refused"),
    [
        ("{{ kv.mod_revision|commas }}", True),
        ("{{ (revision.number - 1) | commas }}", True),
        ('{{ number("rev")|commas }}', True),
        ('f"{status.raftIndex:>9,}"', True),
        ('f"{now.revision:,}"', True),
        ('f"{lease.TTL:>9,.0f}"', True),
        ("{{ (revision.total - revision.changes|length)|commas }}", False),
        ('f"{now.revision}, {keys:,} keys"', False),
    ],
)
def test_the_pattern_tells_revisions_from_counts(source, is_refused):
    assert bool(GROUPED.search(source)) == is_refused


def test_no_template_or_message_groups_the_digits_of_such_a_number():
    patterns = ["kvorum/ctl/console/templates/*.html", "kvorum/**/*.py", "cluster/**/*.py", "storage/**/*.py"]
    sources = {path: path.read_text() for pattern in patterns for path in ROOT.glob(pattern)}
    found = [
        f"{path.relative_to(ROOT)}: {line.strip()}"
        for path, source in sources.items()
        if path.suffix == ".html" or re.search(FORMAT, source)
        for line in source.splitlines()
        if re.search(f"{FILTER}|{FORMAT}", line) and GROUPED.search(line)
    ]
    assert found == []
