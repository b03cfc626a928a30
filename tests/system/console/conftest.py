"""A cluster, an etcd, a console and a real Chromium. Each test file gets its own."""

import pytest

import kvorum
from ops import browser
from tests.support import etcds
from tests.system.harness import browsers
from tests.system.harness.cluster import Cluster

WAIT_MS = 90_000


@pytest.fixture(scope="module")
def cluster(request, tmp_path_factory):
    """It has one member, unless the test file sets MEMBERS."""
    with Cluster(tmp_path_factory.mktemp("console"), getattr(request.module, "MEMBERS", 1), shared=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(cluster):
    with kvorum.client(cluster.endpoints, timeout=60) as client:
        yield client


@pytest.fixture(scope="module")
def endpoints(cluster):
    return ",".join(cluster.endpoints)


@pytest.fixture(scope="module")
def url(endpoints):
    with browser.console(endpoints, "--command-timeout=20s") as url:
        yield url


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with etcds.etcd(tmp_path_factory.mktemp("etcd")) as running:
        yield f"http://{running.endpoints[0]}"


@pytest.fixture(scope="module")
def chromium(tmp_path_factory):
    with browsers.undisturbed(tmp_path_factory.mktemp("browser")), browser.chromium() as chromium:
        yield chromium


@pytest.fixture
def page(chromium):
    """Fails the test if a script fails or opens a dialog, the policy is violated, or a page has an internal error."""
    page, faults = chromium.new_page(), []
    page.set_default_timeout(WAIT_MS)
    page.on("dialog", lambda dialog: (faults.append(dialog.message), dialog.dismiss()))
    page.on("pageerror", faults.append)
    page.on("console", lambda message: "Content Security Policy" in message.text and faults.append(message.text))
    page.on("response", lambda response: response.status == 500 and faults.append(response.url))
    page.on("requestfailed", lambda request: print(request.failure, request.url))  # for the report of a failure
    yield page
    page.close()
    assert faults == []
