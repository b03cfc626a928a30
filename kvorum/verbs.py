"""Deprecated: use kvorum.core.api, whose Request replaces Ask, and Client.call() instead of Client.ask()."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import NamedTuple

from kvorum import _deprecation
from kvorum.core import api
from kvorum.core.api import Options, Request

__all__ = [
    "Ask",
    "Options",
    "alarm_response",
    "compact",
    "create_alarm",
    "delete",
    "delete_prefix",
    "delete_range",
    "disarm_alarm",
    "get",
    "get_all",
    "get_all_response",
    "get_lease_info",
    "get_prefix",
    "get_prefix_response",
    "get_range",
    "get_range_response",
    "get_response",
    "hash_kv",
    "hello",
    "lease_grant",
    "leases",
    "leases_response",
    "list_alarms",
    "member_list",
    "members",
    "move_leader",
    "put",
    "put_if_not_exists",
    "read",
    "refresh_lease",
    "replace",
    "revoke_lease",
    "status",
    "status_response",
    "stream",
    "stream_all",
    "stream_prefix",
    "stream_range",
    "transaction",
]

_deprecation.warn(__name__, "kvorum.core.api")


class Ask[T](NamedTuple):
    """The old form of a Request, in which `payload` is named `request`, and `idempotent` is named `again`.

    It has the new names as properties, so it is usable as a Request.
    """

    method: int
    request: bytes
    read: Callable[[bytes], T]
    again: bool
    timeout: float | None

    @property
    def payload(self) -> bytes:
        return self.request

    @property
    def idempotent(self) -> bool:
        return self.again


def read[T](ask: Ask[T], reply: bytes) -> T:
    return api.read(Request(*ask), reply)


def _verb[**P, T](build: Callable[P, Request[T]]) -> Callable[P, Ask[T]]:
    @functools.wraps(build)
    def verb(*args: P.args, **kwargs: P.kwargs) -> Ask[T]:
        return Ask(*build(*args, **kwargs))

    return verb


get = _verb(api.get)
get_response = _verb(api.get_response)
get_prefix = _verb(api.get_prefix)
get_prefix_response = _verb(api.get_prefix_response)
get_range = _verb(api.get_range)
get_range_response = _verb(api.get_range_response)
get_all = _verb(api.get_all)
get_all_response = _verb(api.get_all_response)
stream = _verb(api.stream)
stream_range = _verb(api.stream_range)
stream_prefix = _verb(api.stream_prefix)
stream_all = _verb(api.stream_all)
put = _verb(api.put)
put_if_not_exists = _verb(api.put_if_not_exists)
replace = _verb(api.replace)
delete = _verb(api.delete)
delete_range = _verb(api.delete_range)
delete_prefix = _verb(api.delete_prefix)
transaction = _verb(api.transaction)
lease_grant = _verb(api.lease_grant)
revoke_lease = _verb(api.revoke_lease)
refresh_lease = _verb(api.refresh_lease)
get_lease_info = _verb(api.get_lease_info)
leases = _verb(api.leases)
leases_response = _verb(api.leases_response)
compact = _verb(api.compact)
status = _verb(api.status)
status_response = _verb(api.status_response)
member_list = _verb(api.member_list)
members = _verb(api.members)
alarm_response = _verb(api.alarm_response)
list_alarms = _verb(api.list_alarms)
create_alarm = _verb(api.create_alarm)
disarm_alarm = _verb(api.disarm_alarm)
hash_kv = _verb(api.hash_kv)
move_leader = _verb(api.move_leader)
hello = _verb(api.hello)
