"""The synchronous client. `kvorum.client(...)` makes one."""

import functools
import sys
from types import ModuleType
from typing import Any

from kvorum import _deprecation
from kvorum.sync.client import Client
from kvorum.sync.lease import Lease

__all__ = ["Client", "Lease"]

__getattr__ = _deprecation.moved_names(
    __name__,
    {
        "DIAL_SECONDS": "kvorum.core.channel",
        "SUBMITTED_MAX": "kvorum.sync.client",
        "TIMEOUT_SECONDS": "kvorum.core.call",
    },
)


class _ClientModule(ModuleType):
    """Makes the module `kvorum.sync.client` callable, because that is also the deprecated name of `kvorum.client`."""

    @functools.wraps(Client.__init__)
    def __call__(self, *args: Any, **kwargs: Any) -> Client:
        _deprecation.warn("kvorum.sync.client()", "kvorum.client()")
        return Client(*args, **kwargs)


sys.modules[Client.__module__].__class__ = _ClientModule
