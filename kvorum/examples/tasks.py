"""The recipes in asyncio: tasks take turns under a lock, and a cancelled candidate leaves the election."""

from __future__ import annotations

import asyncio
from typing import Any

import kvorum.aio
from kvorum.examples import run
from kvorum.recipes.aio import Election, Lock
from kvorum.txn import put


async def work(name: str, client: kvorum.aio.Client) -> str:
    async with await Lock(client, "example/tasks/lock", ttl=10).take() as hold:
        done, _ = await client.transaction([hold.held], [put("example/tasks/report", f"by {name}")])
        return f"{name} {'wrote' if done else 'came too late'}"


async def demo(**options: Any) -> None:
    async with kvorum.aio.client(**options) as client:
        print("\n".join(await asyncio.gather(*(work(name, client) for name in ("ada", "bob", "cyd")))))
        async with Election(client, "example/tasks/leader", ttl=10) as election:
            await election.campaign("ada")
            try:
                async with asyncio.timeout(0.5):  # the timeout cancels the campaign
                    await Election(client, "example/tasks/leader", ttl=10).campaign("bob")
            except TimeoutError:
                print("candidates", len(await client.get_prefix("example/tasks/leader/")))
            async for leader in election.observe():
                print("leader", leader.value.decode())
                break


def main(**options: Any) -> None:
    asyncio.run(demo(**options))


if __name__ == "__main__":
    run(main)
