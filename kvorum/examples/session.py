"""A session: keys with a lease, which disappear when their owner ends or dies."""

from __future__ import annotations

from typing import Any

import kvorum
from kvorum.examples import run


def main(**options: Any) -> None:
    with kvorum.client(**options) as client, kvorum.client(**options) as other:
        # The client keeps the lease alive until the `with` ends or the process dies.
        with client.lease(10) as session:
            client.put("online/ada", "since today", lease=session)
            client.put("online/ada/mood", "curious", lease=session)
            print("others see", sorted(key.key.decode() for _, key in other.get_prefix("online/")))
            print("it dies with", sorted(key.decode() for key in session.keys))
        print("afterwards", other.get_prefix("online/"))


if __name__ == "__main__":
    run(main)
