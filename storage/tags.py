"""Protobuf tags (field number and wire type) of the fields that the server encodes or decodes by hand.

A constant is named MESSAGE_FIELD after kvorum/etcd.proto. tests/storage/test_constants.py checks each one against the
descriptors. Pure.
"""

from __future__ import annotations

from typing import Final

TRUE: Final = b"\x01"
"""The encoded value of a bool field that is true. It follows the field's tag."""

HEADER: Final = b"\x0a"
"""The tag of the `header` field, in every response that has one."""

RESPONSE_HEADER_CLUSTER_ID: Final = b"\x08"
RESPONSE_HEADER_MEMBER_ID: Final = b"\x10"
RESPONSE_HEADER_REVISION: Final = b"\x18"
RESPONSE_HEADER_RAFT_TERM: Final = b"\x20"

KEY_VALUE_KEY: Final = b"\x0a"
KEY_VALUE_MOD_REVISION: Final = b"\x18"
KEY_VALUE_VALUE: Final = b"\x2a"
KEY_VALUE_LEASE: Final = b"\x30"

EVENT_TYPE: Final = b"\x08"
EVENT_KV: Final = b"\x12"
EVENT_PREV_KV: Final = b"\x1a"

RANGE_REQUEST_KEY: Final = b"\x0a"
RANGE_REQUEST_LIMIT: Final = b"\x18"
RANGE_REQUEST_SERIALIZABLE: Final = b"\x38"

RANGE_RESPONSE_KVS: Final = b"\x12"
RANGE_RESPONSE_MORE: Final = b"\x18"
RANGE_RESPONSE_COUNT: Final = b"\x20"

RANGE_STREAM_RESPONSE_RANGE_RESPONSE: Final = b"\x0a"

PUT_RESPONSE_PREV_KV: Final = b"\x12"

DELETE_RANGE_RESPONSE_DELETED: Final = b"\x10"
DELETE_RANGE_RESPONSE_PREV_KVS: Final = b"\x1a"

TXN_RESPONSE_SUCCEEDED: Final = b"\x10"
TXN_RESPONSE_RESPONSES: Final = b"\x1a"

RESPONSE_OP_RESPONSE_RANGE: Final = b"\x0a"
RESPONSE_OP_RESPONSE_PUT: Final = b"\x12"
RESPONSE_OP_RESPONSE_DELETE_RANGE: Final = b"\x1a"
RESPONSE_OP_RESPONSE_TXN: Final = b"\x22"

WATCH_RESPONSE_WATCH_ID: Final = b"\x10"
WATCH_RESPONSE_FRAGMENT: Final = b"\x38"
WATCH_RESPONSE_EVENTS: Final = b"\x5a"

LEASE_GRANT_RESPONSE_ID: Final = b"\x10"
LEASE_GRANT_RESPONSE_TTL: Final = b"\x18"

LEASE_KEEP_ALIVE_RESPONSE_ID: Final = b"\x10"
LEASE_KEEP_ALIVE_RESPONSE_TTL: Final = b"\x18"

LEASE_TIME_TO_LIVE_RESPONSE_GRANTED_TTL: Final = b"\x20"
LEASE_TIME_TO_LIVE_RESPONSE_KEYS: Final = b"\x2a"

LEASE_LEASES_RESPONSE_LEASES: Final = b"\x12"

LEASE_STATUS_ID: Final = b"\x08"

ALARM_RESPONSE_ALARMS: Final = b"\x12"

AUTHENTICATE_RESPONSE_TOKEN: Final = b"\x12"
