"""Service discovery: instances register their address, and clients list the live instances.

    Service(client, "mail").register("10.0.0.7:25", ttl=10)     # in each instance
    Service(client, "mail").instances()                         # in each client

An instance is a key under services/NAME/ with a lease, so it disappears when the instance dies. If the lease is lost,
for instance by a long network failure, or the key is deleted, the instance is registered again as soon as a node
responds. Instances with the same address share the key, which has the metadata of the latest.
"""

from __future__ import annotations

import threading

from kvorum._client.interfaces import Keeper, SyncClient
from kvorum._client.steps import Grant, Steps, logger, run
from kvorum.core import api
from kvorum.core.ending import ClientClosed
from kvorum.core.lease import LeaseHandle
from kvorum.errors import KvorumError
from kvorum.recipes.view import View
from kvorum.recipes.writes import Write, end
from kvorum.txn import Key, to_bytes

__all__ = ["Instance", "Service"]

RETRY_SECONDS = 1.0


class BaseService:
    """The steps of a Service, shared by the synchronous and the asyncio version."""

    def __init__(self, name: Key, root: Key) -> None:
        self.prefix = to_bytes(root) + to_bytes(name) + b"/"

    def _instances(self) -> Steps[dict[bytes, bytes]]:
        found = yield api.get_prefix_response(self.prefix)
        return {kv.key[len(self.prefix) :]: kv.value for kv in found.kvs}


class Service(BaseService):
    """Service discovery. The instances of the service are keys under `prefix`, which is `root`, `name` and a slash."""

    def __init__(self, client: SyncClient, name: Key, *, root: Key = "services/") -> None:
        super().__init__(name, root)
        self._client = client

    def register(self, address: Key, *, metadata: Key = b"", ttl: int = 10) -> Instance:
        """Register and return an Instance, which stays registered until it is closed or its process dies.

        Clients see its address and `metadata`. The instance registers again if its key or its lease is lost. A dead one
        disappears after `ttl` seconds.
        """
        return Instance(self._client, self.prefix + to_bytes(address), metadata, ttl)

    def instances(self) -> dict[bytes, bytes]:
        """The address and metadata of every live instance."""
        return run(self._client, self._instances())

    def view(self) -> View:
        """A View from the address of each live instance to its metadata, which a watch keeps up to date."""
        return View(self._client, self.prefix)


def listing(keeper: Keeper, key: bytes, metadata: Key, ttl: int) -> Steps[LeaseHandle]:
    """Register an instance with a new lease, and return the lease.

    The lease counts as lost if the key is deleted, and is revoked if the registration is interrupted.
    """
    lease: LeaseHandle = yield from Write(Grant(ttl)).resolve()
    try:
        put = yield from Write(api.put(key, metadata, lease)).resolve()
        yield None  # a cancellation point: if the asyncio task was cancelled during the put, that is raised here
        # Watch the key, and report its deletion as the loss of the lease.
        keeper.guard(keeper.prefix + key, 0, put.header.revision, lease._ending)
    except GeneratorExit:
        lease.let_go()
        raise
    except BaseException:
        yield from end(keeper, lease)
        raise
    return lease


def log_failure(key: bytes, error: KvorumError, before: KvorumError | None) -> KvorumError:
    """Log that the registration of the instance `key` has failed, unless the previous error had the same type.

    Returns `error`, which the caller passes as `before` the next time.
    """
    if type(error) is not type(before):
        logger.warning("the instance %r is not registered, and tries again: %s", key, error)
    return error


def log_recovery(key: bytes, failure: KvorumError | None) -> None:
    """Log that the instance `key` is registered again, if a failure of that was logged."""
    if failure is not None:
        logger.warning("the instance %r is registered again", key)


class Instance:
    """One registered instance of a service. Returned by Service.register()."""

    def __init__(self, client: SyncClient, key: bytes, metadata: Key, ttl: int) -> None:
        self._client = client
        self.key = key
        self._metadata = metadata
        self._ttl = ttl
        self._closed = threading.Event()
        self._register()

    def _register(self) -> None:
        self._lease = run(self._client, listing(self._client._keeper, self.key, self._metadata, self._ttl))
        self._client._keeper.on_loss(self._lease._ending, self._lost)

    def _lost(self) -> None:
        """Register again after the loss of the lease.

        This starts a new thread, because it can take long and the threads for callbacks are few.
        """
        threading.Thread(target=self._again, name="kvorum-service", daemon=True).start()

    def _again(self) -> None:
        """Register the instance again, and retry until that succeeds, or the instance or the client is closed."""
        failure = None
        while not self._closed.is_set():
            try:
                self._register()
                log_recovery(self.key, failure)
                if self._closed.is_set():  # close() may have missed this lease
                    run(self._client, end(self._client._keeper, self._lease))
                return
            except ClientClosed:
                return
            except KvorumError as error:
                failure = log_failure(self.key, error, failure)
                self._closed.wait(RETRY_SECONDS)

    def close(self) -> None:
        """Remove the instance from the service."""
        self._closed.set()
        run(self._client, end(self._client._keeper, self._lease), self._lease.let_go)

    def __enter__(self) -> Instance:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
