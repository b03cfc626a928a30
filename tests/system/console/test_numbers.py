"""The revisions and versions on the console's pages can be pasted into a command."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.console.pages import shows


@pytest.mark.soak
def test_no_page_shows_a_revision_or_a_version_with_separators(page, url, client):
    """Apart from the rates in charts, all counts stay below 1000, so any number with a separator is a fault."""
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda _: client.put("paste/often", "v"), range(1010)))
    compacted = client.put("paste/often", "old").header.revision
    client.compact(compacted)
    client.put("paste/often", "new")
    lease = client.lease_grant(6000).ID
    last = client.put(f"paste/lock/{lease:x}", "", lease).header.revision
    expected = {
        "key?key=paste/often": "1012",
        f"key?key=paste/lock/{lease:x}": last,
        "keys?prefix=paste/": last - 1,
        f"keys?prefix=paste/&rev={last}": f"revision {last}",
        "history?prefix=paste/": f"before revision {compacted}",
        "versions?key=paste/often": f"Revision {last - 1}",
        f"search?text=new&rev={last}": f"at revision {last}",
        f"undo?prefix=paste/&rev={compacted}": f"Undo to revision {compacted}",
        f"undo?prefix=paste/&change={last - 1}": f"Undo revision {last - 1}",
        "leases": f"since revision {last}",
        "cluster": f"revision {last}",
    }
    for path, text in expected.items():
        page.goto(url + path)
        shows(page, str(text))
        numbers = page.locator("main :is(h1, p, b, span, .names td):not(.tile:has(svg) *)").all_inner_texts()
        assert [text for text in numbers if re.search(r"\d,\d{3}(?![\d.])", text)] == [], path
