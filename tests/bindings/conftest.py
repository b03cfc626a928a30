"""The fixtures of the conformance suite. Its tests share a cluster and one driver for each language."""

from __future__ import annotations

import contextlib
import functools
import uuid
from collections.abc import Callable, Iterator

import pytest

from tests.bindings.driver import Client, Connect, Driver
from tests.bindings.programs import LANGUAGES
from tests.system.harness.cluster import Cluster
from tests.system.harness.network import Network, NoNamespaces, PartitionedCluster


def pytest_itemcollected(item: pytest.Item) -> None:
    item.add_marker(pytest.mark.xdist_group("bindings"))


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster whose network can be cut, if that is possible here."""
    directory = tmp_path_factory.mktemp("bindings")
    try:
        cluster: Cluster = PartitionedCluster(directory, Network(3), shared=True)
    except NoNamespaces:
        cluster = Cluster(directory, shared=True)
    with cluster:
        yield cluster


@pytest.fixture(scope="package")
def driver_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Driver]]:
    """The driver of a language, which starts at its first use."""
    logs = tmp_path_factory.mktemp("drivers")
    with contextlib.ExitStack() as stack:
        yield functools.cache(lambda language: stack.enter_context(Driver(language, logs / f"{language}.log")))


@pytest.fixture
def connect(driver_of: Callable[[str], Driver]) -> Iterator[Connect]:
    """Opens clients, which are closed after the test."""
    with contextlib.ExitStack() as stack:

        def opened(language: str, endpoints: list[str], **options: object) -> Client:
            return stack.enter_context(Client(driver_of(language), endpoints, **options))

        yield opened


@pytest.fixture(params=LANGUAGES)
def language(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def client(connect: Connect, cluster: Cluster, language: str) -> Client:
    return connect(language, cluster.endpoints)


@pytest.fixture
def prefix() -> bytes:
    """A prefix that no other test uses."""
    return uuid.uuid4().hex[:8].encode() + b"/"
