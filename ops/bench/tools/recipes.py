"""`python recipes.py RECIPE ENDPOINT SIZE` puts one recipe to work, with a task for each of its participants."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable

from kvorum import aio
from kvorum.recipes.aio import Barrier, Counter, DoubleBarrier, Election, Lock, Service, Update, View

TTL, TIMEOUT_SECONDS = 600, 120
WRITERS = 4
"""The tasks that compete for a counter or an account."""


def expect(is_right: bool) -> None:
    if not is_right:
        raise RuntimeError("the recipe has a wrong result")


async def together(count: int, participant: Callable[[int], Awaitable[object]]) -> None:
    await asyncio.gather(*map(participant, range(count)))


async def lock(client: aio.Client, size: int) -> None:
    async def contender(_: int) -> None:
        hold = await Lock(client, "recipes/lock", ttl=TTL).take()
        expect(await hold.release())

    await together(size, contender)


async def election(client: aio.Client, size: int) -> None:
    async def candidate(number: int) -> None:
        async with Election(client, "recipes/election", ttl=TTL) as own:
            expect(await own.campaign(str(number)))

    await together(size, candidate)


async def barrier(client: aio.Client, size: int) -> None:
    closed = Barrier(client, "recipes/barrier")
    expect(await closed.hold())
    waiting = asyncio.gather(*(closed.wait() for _ in range(size)))
    expect(not await closed.wait(0.2))
    await closed.release()
    expect(all(await waiting))


async def double_barrier(client: aio.Client, size: int) -> None:
    async def participant(_: int) -> None:
        async with await client.lease(TTL) as lease:
            own = DoubleBarrier(client, "recipes/double", size, lease)
            expect(await own.enter())
            expect(await own.leave())

    await together(size, participant)


async def counter(client: aio.Client, size: int) -> None:
    shared = Counter(client, "recipes/counter")

    async def add(writer: int) -> None:
        for _ in range(writer, size, WRITERS):
            await shared.add()

    await together(WRITERS, add)
    expect(await shared.value() == size)


async def update(client: aio.Client, size: int) -> None:
    async def transfer(accounts: Update) -> None:
        for key, amount in ("recipes/ada", -1), ("recipes/bob", 1):
            balance, _ = await accounts.get(key)
            accounts.put(key, str(int(balance or 0) + amount))

    async def repeat(writer: int) -> None:
        for _ in range(writer, size, WRITERS):
            await client.update(transfer)

    await together(WRITERS, repeat)
    expect((await client.get("recipes/bob"))[0] == b"%d" % size)


async def service(client: aio.Client, size: int) -> None:
    mail = Service(client, "mail")
    async with mail.view() as instances:
        registered = [await mail.register(f"host-{number}:25", ttl=TTL) for number in range(size)]
        await instances.wait_for(lambda seen: len(seen) == size)
        for instance in registered:
            await instance.close()
        await instances.wait_for(lambda seen: not seen)


async def view(client: aio.Client, size: int) -> None:
    """Load the scene's keys, and follow a change for each hundredth of them."""
    async with View(client, "data/") as data:
        expect(len(data) == size)
        for key in list(data)[::100]:
            written = await client.put(b"data/" + key, data[key])
            await data.wait(written.header.revision)


RECIPES = {
    "Lock": lock, "Election": election, "Barrier": barrier, "DoubleBarrier": double_barrier, "Counter": counter,
    "Update": update, "Service": service, "View": view,
}  # fmt: skip


async def main(name: str, endpoint: str, size: str) -> None:
    async with aio.Client(endpoint, timeout=TIMEOUT_SECONDS) as client:
        await RECIPES[name](client, int(size))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
