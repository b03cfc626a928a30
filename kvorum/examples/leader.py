"""Leader election: every client can see the leader, and when it goes, the next candidate takes over."""

from __future__ import annotations

import threading
from typing import Any

import kvorum
from kvorum.examples import run
from kvorum.recipes import Election


def main(**options: Any) -> None:
    with kvorum.client(**options) as client:
        first = Election(client, "example/leader", ttl=10)
        second = Election(client, "example/leader", ttl=10)
        first.campaign("ada")
        print("leader", (who := first.leader()) and who.value.decode())
        successor = threading.Thread(target=second.campaign, args=("bob",))
        successor.start()  # waits until ada resigns or dies
        first.close()
        successor.join()
        print("leader", (who := second.leader()) and who.value.decode())
        second.close()
        print("leader", second.leader())


if __name__ == "__main__":
    run(main)
