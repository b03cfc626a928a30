"""The owner of a running operation: the user who began it.

A token is checked once, when the operation begins. From then on, the operation runs with its owner's present
permissions, whatever happens to the token or the password. It ends if the owner is deleted, even if another user of the
same name is added (storage.state.auth.is_replaced). A member that learns of both changes through a snapshot cannot
tell the two users apart, and uses the permissions of the new one.

A gateway cannot read tokens, so it asks apply for the owner of a lock or election call:

    gateway ──FIND_OWNER, with the client's token──▶ apply ──▶ the encoded Owner, or nothing
    gateway ──later steps, with the token  node secret | SEPARATOR | encoded Owner──▶ apply and watch
    gateway ──CHECK_WRITE, with that token and a key──▶ apply ──▶ nothing, or the error that a put would get

Only this node's processes have the secret. Apply keeps no state for such a token, so it survives a restart of apply.
Pure.
"""

from __future__ import annotations

from typing import Final, NamedTuple

FIND_OWNER: Final = 127
CHECK_WRITE: Final = 126
METHODS: Final = (FIND_OWNER, CHECK_WRITE)
"""The numbers of the two calls that a gateway makes to apply about owners. They are internal to a node, and so are not
in kvorum.wire.Method."""
SEPARATOR: Final = b"\1"
_REVISION_BYTES: Final = 8


class Owner(NamedTuple):
    """The user who had this name at this revision of the auth store."""

    user: str
    auth_revision: int


def encode(owner: Owner) -> bytes:
    return owner.auth_revision.to_bytes(_REVISION_BYTES, "little") + owner.user.encode()


def decode(data: bytes) -> Owner:
    return Owner(data[_REVISION_BYTES:].decode(), int.from_bytes(data[:_REVISION_BYTES], "little"))
