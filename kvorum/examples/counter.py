"""A counter with compare-and-swap: three threads add to it, and no addition is lost."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import kvorum
from kvorum.examples import run
from kvorum.recipes import Counter


def main(**options: Any) -> None:
    def add(times: int) -> None:
        with kvorum.client(**options) as client:
            for _ in range(times):
                Counter(client, "example/counter").add()

    with ThreadPoolExecutor() as threads:
        list(threads.map(add, (20, 20, 20)))
    with kvorum.client(**options) as client:
        print("counted", Counter(client, "example/counter").value)
        client.delete("example/counter")


if __name__ == "__main__":
    run(main)
