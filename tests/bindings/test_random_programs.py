"""Seeded random programs: each binding agrees with the model, and beyond the model, with the other bindings."""

from __future__ import annotations

from typing import Any

import pytest

from tests.bindings.driver import Client, Connect, Failed
from tests.bindings.messages import command_of, response_of
from tests.bindings.random_programs import STEPS, Program, check_against_model
from tests.bindings.routes import Route
from tests.checkers.history import wrote
from tests.seeds import fixed_or_new
from tests.system.harness.cluster import Cluster


def transcript(client: Client, prefix: bytes, seed: int, leases: list[int]) -> list[object]:
    """The results and errors of a program, with each revision replaced by its position."""

    def relative(value: Any, field: str = "") -> Any:
        if isinstance(value, dict):
            return {name: relative(item, name) for name, item in value.items() if name != "revision"}
        if isinstance(value, list):
            return [relative(item) for item in value]
        return program.revisions.index(value) if field in ("create", "mod") else value

    program = Program(seed, prefix, client("delete", key=prefix, prefix=True)["revision"], leases)
    results: list[object] = []
    for _ in range(STEPS):
        request = program.request()
        try:
            result = client(**command_of(request))
        except Failed as failed:
            results.append((failed.kind, failed.code, failed.text))
            continue
        if wrote(response_of(request, result)):
            program.revisions.append(result["revision"])
        results.append(relative(result))
    return results


def check_against_each_other(clients: list[Client], prefix: bytes, seed: int) -> list[object]:
    unknown_lease = 2**53 + 1
    leases = [client("grant", ttl=3600)["lease"] for client in clients]
    first, *others = (transcript(client, prefix, seed, [*leases, unknown_lease]) for client in clients)
    for client, other in zip(clients[1:], others, strict=True):
        assert other == first, f"seed {seed}: {client.language} differs from {clients[0].language}"
    return first


@pytest.mark.soak(except_for=["node"])
def test_a_random_program_agrees_with_the_model(client: Client, prefix: bytes) -> None:
    check_against_model(client, prefix, seed=1)


def test_all_bindings_give_the_same_results_and_errors(
    route: Route, connect: Connect, cluster: Cluster, prefix: bytes
) -> None:
    results = check_against_each_other(
        [connect(language, cluster.endpoints) for language in route.languages], prefix, 2
    )
    assert len({result for result in results if isinstance(result, tuple)}) >= 3, "too few kinds of errors"


@fixed_or_new(range(100, 110))
@pytest.mark.routes("native")
def test_further_seeds(route: Route, connect: Connect, cluster: Cluster, prefix: bytes, seeds) -> None:
    clients = [connect(language, cluster.endpoints) for language in route.languages]
    for seed in seeds():
        print(f"seed {seed}")
        for client in clients:
            check_against_model(client, prefix, seed)
        check_against_each_other(clients, prefix, seed)
