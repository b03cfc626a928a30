"""Saves an edited value, unless somebody else has changed the key since it was read."""

from __future__ import annotations

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Steps
from kvorum.core import api
from kvorum.undo.results import name


class Changed(errors.Refused):
    """Somebody else has created, changed or deleted the key since it was read.

    `revision` is the key's present mod revision, or 0 if it does not exist.
    """

    code = errors.Code.FAILED_PRECONDITION

    def __init__(self, key: bytes, expected_revision: int, revision: int) -> None:
        if not revision:
            what = f"deleted the key {name(key)}, or its lease has ended"
        elif expected_revision:
            what = f"changed the key {name(key)} at revision {revision}"
        else:
            what = f"created the key {name(key)} at revision {revision}"
        super().__init__(f"nothing was written, because somebody else has {what}")
        self.revision = revision


def save(key: bytes, value: bytes, mod_revision: int) -> Steps[int]:
    """Write the value if the key still has `mod_revision`. Returns the new revision, or raises Changed.

    The key keeps its lease. A `mod_revision` of 0 creates the key.
    """
    operation = txn.put(key, value, ignore_lease=bool(mod_revision))
    request = api.transaction([txn.mod(key) == mod_revision], [operation], [txn.get(key, keys_only=True)])
    response: pb.TxnResponse = yield request._replace(read=pb.TxnResponse.FromString)  # type: ignore[arg-type]
    if not response.succeeded:
        kvs = response.responses[0].response_range.kvs
        raise Changed(key, mod_revision, kvs[0].mod_revision if kvs else 0)
    return response.header.revision
