"""Distributed locks, elections and other recipes, built on the public client.

    Lock           one holder at a time, with a fencing token
    Election       one leader at a time, which all clients can see
    Barrier        processes wait until it is released
    DoubleBarrier  processes begin together and end together
    Counter        a number that many clients add to
    View           a dict of the keys under a prefix, kept up to date by a watch
    Service        service discovery: register an instance, list all live instances
    Update         what the function of a client's update() reads and writes through

Each recipe takes a client and a key name. Lock and Election use the same keys as etcd's own recipes, so programs in
other languages can take part. kvorum.recipes.aio has the same recipes for the asyncio client.
"""

from kvorum.recipes.atomic import Update
from kvorum.recipes.barrier import Barrier, DoubleBarrier
from kvorum.recipes.counter import Counter
from kvorum.recipes.election import Election, Leader, NotLeading
from kvorum.recipes.lock import Hold, Lock, LockLost
from kvorum.recipes.service import Instance, Service
from kvorum.recipes.view import View

__all__ = [
    "Barrier",
    "Counter",
    "DoubleBarrier",
    "Election",
    "Hold",
    "Instance",
    "Leader",
    "Lock",
    "LockLost",
    "NotLeading",
    "Service",
    "Update",
    "View",
]
