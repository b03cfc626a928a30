"""Takes the manual's pictures of the console and the status page, on a temporary cluster. `make pictures` runs it."""

from __future__ import annotations

import json
import tempfile
from pathlib import Path

import kvorum
from kvorum import txn
from ops import browser
from ops.bench.systems import running

DOCS = Path(__file__).resolve().parents[1] / "docs"


def fill(client: kvorum.Client) -> None:
    """A shop's configuration, a mistake, and its aftermath."""
    database = {"host": "db-1.internal", "port": 5432, "pool": {"min": 2, "max": 20}}
    flags = {"dark-mode": "on", "new-checkout": "10%", "free-shipping": "off"}
    client.put("shop/database", json.dumps(database))
    client.transaction(success=[txn.put(f"shop/flags/{name}", value) for name, value in flags.items()])
    client.put("shop/database", json.dumps(database | {"host": "db-2.internal"}))
    client.put("shop/flags/new-checkout", "50%")
    client.put("shop/services/payments/10.0.0.7", "up", client.lease_grant(600).ID)
    client.delete_prefix("shop/flags/")


def main() -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        running("kvorum", 3, Path(directory)) as cluster,
        kvorum.client(cluster.native) as client,
        browser.console(cluster.members[0].address["native"]) as url,
        browser.chromium() as chromium,
    ):
        fill(client)
        page = chromium.new_page(viewport={"width": 1100, "height": 610})
        page.goto(f"{url}history?prefix=shop/")
        page.wait_for_selector(".changes")
        page.screenshot(path=DOCS / "start/console.png")
        page.set_viewport_size({"width": 1100, "height": 480})
        page.goto(f"http://{cluster.members[0].address['metrics']}/")
        page.wait_for_timeout(3000)  # rates need a second survey
        page.screenshot(path=DOCS / "operate/status-page.png")


if __name__ == "__main__":
    main()
