"""Calls to the member on this host, from JSON on standard input to JSON on standard output.

This file runs as a program of its own, with the client library of the installed release.
"""

from __future__ import annotations

import contextlib
import json
import secrets
import sys
import time
from typing import Any

Json = dict[str, Any]
TIMEOUT_SECONDS = ELECTION_SECONDS = 5.0


def view(client: Any, step: Json) -> Json:
    """There is a view only if the member has a leader, and on a voter only if it has applied all that is committed."""
    from kvorum.txn import prefix_range

    deadline = time.monotonic() + ELECTION_SECONDS
    while not (status := client.status()).leader:
        if time.monotonic() > deadline:
            known = {"members": members(client, False), "revision": status.header.revision}
            return {"alone": known | {"keys": count_keys(client, step)}}
        time.sleep(0.2)
    found: Json = {"leader": f"{status.leader:x}", "revision": status.header.revision, "size": status.db_size_in_use}
    if status.is_learner:
        return {"view": found}
    found["members"], found["keys"] = members(client, True), count_keys(client, step)
    users, roles = client.list_users(), client.list_roles()
    found["auth"] = client.auth_status().enabled
    found["users"] = {name: client.get_user(name) for name in step["users"] if name in users}
    found["roles"] = {}
    for name in (name for name in step["users"] if name in roles):
        found["roles"][name] = []
        for kind, key, end in client.get_role(name):
            prefix = key.removeprefix(b"\0").decode(errors="replace")
            found["roles"][name].append(f"{kind} {prefix}" if prefix_range(prefix) == (key, end) else "another range")
    return {"view": found}


def count_keys(client: Any, step: Json) -> int | None:
    """None if it is not asked for, or if the store cannot tell, which must not prevent its recovery."""
    from kvorum import errors

    if step.get("counts_keys"):
        with contextlib.suppress(errors.KvorumError):
            return int(client.get_all_response(count_only=True, serializable=True).count)
    return None


def members(client: Any, linearizable: bool) -> list[Json]:
    return [
        {"id": f"{one.ID:x}", "name": one.name, "peer_urls": list(one.peerURLs), "is_learner": one.isLearner}
        for one in client.member_list(linearizable=linearizable).members
    ]


def check_write(client: Any) -> None:
    """The lease removes the key if this is interrupted."""
    key = f"/kvorum/deploy-check/{secrets.token_hex(8)}"
    lease = client.lease(60)
    try:
        client.put(key, key, lease=lease)
        if client.get(key)[0] != key.encode():
            raise ValueError("a get does not return what was put")
    finally:
        lease.revoke()


def set_user(client: Any, step: Json) -> None:
    from kvorum import errors
    from kvorum.txn import prefix_range

    name = step["name"]
    with contextlib.suppress(errors.UserExists):
        client.add_user(name, step["password"], no_password=not step["password"])
    with contextlib.suppress(errors.RoleExists):
        client.add_role(name)
    wanted = {prefix_range(prefix): kind for kind, _, prefix in (one.partition(" ") for one in step["permissions"])}
    for (key, end), kind in wanted.items():
        client.grant_permission(name, kind, key, end)
    if name != "root":
        for _, key, end in client.get_role(name):
            if (key, end) not in wanted:
                client.revoke_permission(name, key, end)
    client.grant_role(name, name)


def change(client: Any, step: Json) -> None:
    """Each change may be repeated."""
    from kvorum import errors

    if step["kind"] == "AddLearner":
        with contextlib.suppress(errors.PeerURLExists):
            client.add_member(step["peer_urls"], True)
    elif step["kind"] == "Promote":
        with contextlib.suppress(errors.MemberNotLearner):
            client.promote_member(int(step["member"], 16))
    elif step["kind"] == "Remove":
        with contextlib.suppress(errors.MemberNotFound):
            client.remove_member(int(step["member"], 16))
    elif step["kind"] == "EnableAuth":
        client.enable_auth()
    elif step["kind"] == "CheckWrite":
        check_write(client)
    else:
        set_user(client, step)


def may_pass(error: Exception) -> bool:
    """Whether a repetition can succeed. A refused CURVE key has the code of an outage: it may be just being allowed."""
    from kvorum import errors

    if isinstance(error, (errors.Unavailable, errors.Ambiguous, errors.LearnerNotReady, errors.NotEnoughStarted)):
        return True
    return isinstance(error, errors.KvorumError) and error.code == errors.Code.UNAVAILABLE


def main() -> Json:
    import kvorum
    from kvorum import errors

    given = json.load(sys.stdin)
    step, deadline = given["step"], time.monotonic() + given["wait_seconds"]
    while True:
        try:
            with kvorum.Client(**given["access"], discover=False, timeout=TIMEOUT_SECONDS) as client:
                if step["kind"] == "View":
                    return view(client, step)
                change(client, step)
                return {}
        except (errors.AuthFailed, errors.UserEmpty, errors.PermissionDenied) as error:
            return {"error": str(error), "denied": True}
        except (errors.KvorumError, OSError, ValueError) as error:
            if step["kind"] == "View" or not may_pass(error) or time.monotonic() > deadline:
                return {"error": str(error)}
        time.sleep(0.5)


if __name__ == "__main__":
    json.dump(main(), sys.stdout)
