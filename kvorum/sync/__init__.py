"""The synchronous client. `kvorum.client(...)` makes one."""

from kvorum.sync.client import Client
from kvorum.sync.lease import Lease

__all__ = ["Client", "Lease"]
