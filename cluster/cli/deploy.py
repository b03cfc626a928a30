"""`kvorum deploy`: plans one round of the playbook in ops/ansible/, from JSON to JSON (cluster/deploy/rounds.py)."""

from __future__ import annotations

import dataclasses
import json
import sys

from cluster.cli import directory_locks
from cluster.deploy import codec, rounds
from cluster.runtime.exits import Exit


def main() -> int:
    """Read a request from standard input and print the plan. Returns the exit code; USAGE for invalid input."""
    try:
        request = codec.decode(rounds.Request, json.loads("" if sys.stdin.isatty() else sys.stdin.read()))
    except ValueError as error:
        print(f"kvorum: expected a request of the playbook ({error}); `make deploy` runs that", file=sys.stderr)
        return Exit.USAGE
    # Two runs would overwrite each other's new secrets. `make deploy` holds a lock on the inventory itself.
    with directory_locks.held([request.given.source]):
        response = rounds.respond(request)
    json.dump(dataclasses.asdict(response), sys.stdout)
    return 0
