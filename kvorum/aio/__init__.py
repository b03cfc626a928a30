"""The asyncio client. It has the methods of the synchronous client as coroutines.

    async with kvorum.aio.client("127.0.0.1:2381") as client:
        await client.put("greeting", "hello")
        async with client.watch_prefix("greet") as events:
            async for event in events: ...

The class is in the module _client, because `client` is the function above.
"""

from kvorum.aio._client import Client, client
from kvorum.aio.lease import Lease
from kvorum.aio.watch import Events, Responses

__all__ = ["Client", "Events", "Lease", "Responses", "client"]
