"""`kvorum deploy`: plans one round of the playbook in ops/ansible/, from JSON to JSON (cluster/deploy/rounds.py)."""

from __future__ import annotations

import dataclasses
import json
import sys

from cluster.deploy import codec, rounds
from cluster.runtime.exits import Exit


def main() -> int:
    """Read a request from standard input and print the plan. Returns the exit code; USAGE for invalid input."""
    try:
        request = codec.decode(rounds.Request, json.loads("" if sys.stdin.isatty() else sys.stdin.read()))
    except ValueError as error:
        print(f"kvorum: expected a request of the playbook ({error}); `make deploy` runs that", file=sys.stderr)
        return Exit.USAGE
    json.dump(dataclasses.asdict(rounds.respond(request)), sys.stdout)
    return 0
