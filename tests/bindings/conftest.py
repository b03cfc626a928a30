"""The fixtures of the conformance suite. Its tests share a cluster for each route and a driver for each language."""

from __future__ import annotations

import contextlib
import functools
import uuid
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.bindings.driver import Client, Connect, Driver
from tests.bindings.programs import DRIVERS, EXTERNAL
from tests.bindings.routes import GRPC, NATIVE, ROUTES, Route
from tests.support.relay import Relay
from tests.system.harness.cluster import Cluster
from tests.system.harness.network import Network, NoNamespaces
from tests.timing import slowness


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "routes(*names): the only routes of tests/bindings/routes.py that have this case"
    )


def _parameters(item: object) -> dict[str, Any]:
    return item.callspec.params if hasattr(item, "callspec") else {}


def _exists(case: pytest.Item) -> bool:
    parameters = _parameters(case)
    route = parameters.get("route", NATIVE)
    if any(route.name not in mark.args for mark in case.iter_markers("routes")):
        return False
    if EXTERNAL:
        opens_clients = "connect" in getattr(case, "fixturenames", ())
        return opens_clients and route.is_native and parameters.get("language", "external") == "external"
    return "language" not in parameters or parameters["language"] in route.languages


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem() -> Generator[None, object, object]:
    made = yield
    return list(filter(_exists, made)) if isinstance(made, list) else made


def pytest_itemcollected(item: pytest.Item) -> None:
    route = _parameters(item).get("route", NATIVE)
    item.add_marker(pytest.mark.xdist_group(f"bindings-{route.name}"))


def _case(route: Route) -> object:
    if route.is_native:
        return pytest.param(route, id=pytest.HIDDEN_PARAM)
    return pytest.param(route, id=route.name, marks=pytest.mark.soak)


@pytest.fixture(scope="package", params=[_case(route) for route in ROUTES])
def route(request: pytest.FixtureRequest) -> Route:
    assert isinstance(request.param, Route)
    return request.param


@pytest.fixture(scope="package")
def cluster(route: Route, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster whose network can be cut, if that is possible here."""
    directory = tmp_path_factory.mktemp("bindings")
    try:
        cluster: Cluster = route.partitioned_cluster(directory, Network(3), shared=True)
    except NoNamespaces:
        cluster = route.cluster(directory, shared=True)
    with cluster:
        yield cluster


@pytest.fixture(scope="package")
def driver_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Driver]]:
    """The driver of a language, which starts at its first use."""
    logs = tmp_path_factory.mktemp("drivers")
    with contextlib.ExitStack() as stack:
        yield functools.cache(lambda language: stack.enter_context(Driver(language, logs / f"{language}.log")))


@pytest.fixture
def connect(route: Route, driver_of: Callable[[str], Driver]) -> Iterator[Connect]:
    """Opens clients, which are closed after the test."""
    with contextlib.ExitStack() as stack:

        def opened(language: str, endpoints: list[str], **options: object) -> Client:
            if route is GRPC:
                options["grpc"] = True
            return stack.enter_context(Client(driver_of(language), endpoints, **options))

        yield opened


@pytest.fixture(params=tuple(DRIVERS))
def language(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def client(connect: Connect, cluster: Cluster, language: str) -> Client:
    return connect(language, cluster.endpoints)


@pytest.fixture
def prefix() -> bytes:
    """A prefix that no other test uses."""
    return uuid.uuid4().hex[:8].encode() + b"/"


@pytest.fixture
def ttl() -> int:
    """A short TTL for a lease that must not expire. A busy machine delays its renewals, so it grows with the load."""
    return round(3 * slowness())


@pytest.fixture
def each_language(route, connect, cluster, prefix):
    """Runs `case(client, relay, name)` for all languages. The client's only way to the cluster is the relay."""

    def run_case(case, target=None, variants=((),), relay_class=Relay, **options):
        with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(route.languages) * len(variants)) as threads:
            runs = {}
            for language in route.languages:
                for number, variant in enumerate(variants):
                    relay = stack.enter_context(relay_class(target or cluster.endpoint(0)))
                    client = stack.enter_context(connect(language, [relay.address], discover=False, **options))
                    name = b"%s%s%d" % (prefix, language.encode(), number)
                    runs[language, variant] = threads.submit(case, client, relay, name, *variant)
            errors = {which: error for which, future in runs.items() if (error := future.exception())}
        for error in errors.values():
            raise AssertionError(errors) from error

    return run_case


@pytest.fixture
def witness(connect, cluster):
    """A client whose network has no faults."""
    return connect("python", [cluster.endpoint(0)])
