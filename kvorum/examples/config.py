"""Configuration with live reload: a dict that a watch keeps up to date, and a callback for each change."""

from __future__ import annotations

from typing import Any

import kvorum
from kvorum.examples import run
from kvorum.recipes import View
from kvorum.txn import put


def main(**options: Any) -> None:
    with kvorum.client(**options) as client:
        client.put("example/config/color", "blue")
        with View(client, "example/config/") as config:
            config.on_change(lambda changed: print("reload", sorted(key.decode() for key in changed)))
            print("color", config["color"].decode())
            # The settings of one transaction appear together.
            _, responses = client.transaction([], [put("example/config/color", "red"), put("example/config/size", "4")])
            config.wait(responses.revision, timeout=10)
            print("color", config["color"].decode(), "size", config["size"].decode())
        client.delete_prefix("example/config/")


if __name__ == "__main__":
    run(main)
