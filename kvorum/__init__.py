"""kvorum: a replicated key-value and coordination store.

    import kvorum

    with kvorum.client("127.0.0.1:2381") as client:
        client.put("greeting", "hello")
        value, meta = client.get("greeting")

`kvorum.client` is the synchronous client and `kvorum.aio.client` the asyncio one. kvorum.errors has the errors,
kvorum.txn the operations and comparisons of transactions, and kvorum.recipes locks, elections and more.
docs/develop/python.md is the guide, and docs/reference/python.md says what is public. The docstrings are the reference.

The package has five layers. Imports go only down, and the server uses only the lowest two (tests/test_layout.py).

    programs              ctl/ (kvorumctl, with a folder for each feature), examples/, testing/
    clients and recipes   sync/ and aio/, above undo/ and recipes/, which see a client through _client/interfaces.py;
                          python-etcd3's modules events, exceptions and utils
    client core           _client/ (what both clients share), _connections/ (sockets), core/ (logic without I/O), txn,
                          results
    shared libraries      _shared/ (what the server uses too), keys
    protocol              etcd_pb2, errors, wire

`import kvorum` loads only this file. ZeroMQ is loaded when `kvorum.client` is first used, because the server also uses
kvorum.wire and kvorum.errors, in modules that must not load it.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvorum import aio as aio
    from kvorum import errors as errors
    from kvorum import etcd_pb2
    from kvorum import events as events
    from kvorum import exceptions as exceptions
    from kvorum import utils as utils
    from kvorum.errors import Ambiguous, KvorumError, Refused, Unavailable
    from kvorum.recipes import Lock as Lock
    from kvorum.results import Member as Member
    from kvorum.sync.client import Client, client
    from kvorum.sync.lease import Lease as Lease
    from kvorum.txn import Transactions as Transactions

    Etcd3Client = Client
    Etcd3Exception = KvorumError
    etcdrpc = etcd_pb2

__version__ = "0.9.0"
__all__ = [
    "Ambiguous",
    "Client",
    "KvorumError",
    "Refused",
    "Unavailable",
    "__version__",
    "client",
    "errors",
]

_WHERE = {
    "Client": "kvorum.sync.client",
    "client": "kvorum.sync.client",
    "KvorumError": "kvorum.errors",
    "Refused": "kvorum.errors",
    "Unavailable": "kvorum.errors",
    "Ambiguous": "kvorum.errors",
}
_PYTHON_ETCD3 = {
    "Etcd3Client": "kvorum.sync.client:Client",
    "Etcd3Exception": "kvorum.errors:KvorumError",
    "Lease": "kvorum.sync.lease:Lease",
    "Lock": "kvorum.recipes:Lock",
    "Member": "kvorum.results:Member",
    "Transactions": "kvorum.txn:Transactions",
    "etcdrpc": "kvorum.etcd_pb2",
    "events": "kvorum.events",
    "exceptions": "kvorum.exceptions",
    "utils": "kvorum.utils",
}
"""The names of python-etcd3 and where each is defined, for `import kvorum as etcd3`. They are not in `__all__`, where
they would replace a program's own `Lock`."""
_MODULES = ("aio", "errors")
"""Submodules that are imported on first attribute access."""


def __getattr__(name: str) -> object:
    if name in _MODULES:
        return importlib.import_module(f"kvorum.{name}")
    if name in _WHERE:
        return getattr(importlib.import_module(_WHERE[name]), name)
    if name in _PYTHON_ETCD3:
        module, _, attribute = _PYTHON_ETCD3[name].partition(":")
        found = importlib.import_module(module)
        return getattr(found, attribute) if attribute else found
    raise AttributeError(f"module 'kvorum' has no attribute {name!r}")
