"""Service discovery: instances register their address, and disappear when they are closed or die."""

from __future__ import annotations

from typing import Any

import kvorum
from kvorum.examples import run
from kvorum.recipes import Service


def main(**options: Any) -> None:
    with kvorum.client(**options) as client:
        mail = Service(client, "example-mail")
        with mail.view() as view:  # a watch keeps it up to date, so reading it costs no request
            with mail.register("10.0.0.7:25", metadata="eu"), mail.register("10.0.0.8:25", metadata="us"):
                view.wait_for(lambda now: len(now) == 2, timeout=10)
                for address, where in sorted(view.items()):
                    print(address.decode(), where.decode())
            view.wait_for(lambda now: not now, timeout=10)
            print("left", dict(view))


if __name__ == "__main__":
    run(main)
