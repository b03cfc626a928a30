"""A distributed lock: workers take turns, and the store refuses the write of one that lost the lock."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import kvorum
from kvorum.examples import run
from kvorum.recipes import Lock
from kvorum.txn import put


def main(**options: Any) -> None:
    def work(name: str) -> str:
        with kvorum.client(**options) as client, Lock(client, "example/lock", ttl=10).take() as hold:
            # If this process is paused here for longer than its lease, another worker gets the lock. Then this
            # transaction does nothing, because it has the lock as its condition.
            done, _ = client.transaction([hold.held], [put("example/report", f"by {name}")])
            return f"{name} {'wrote' if done else 'came too late'}"

    with ThreadPoolExecutor() as workers:
        print("\n".join(workers.map(work, ("ada", "bob", "cyd"))))
    with kvorum.client(**options) as client:
        _, meta = client.get("example/report")
        print("written", meta.version if meta else 0, "times")


if __name__ == "__main__":
    run(main)
