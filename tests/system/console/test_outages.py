"""The console goes on through the other members, and says what it knows when it cannot."""

import os
import signal
from contextlib import contextmanager

import pytest

import kvorum
from cluster.cli import local
from kvorum import errors
from ops import browser
from tests.support import etcds
from tests.support.relay import Relay
from tests.support.tls_files import TlsFiles
from tests.system.console.pages import click, shows
from tests.system.harness import tls, twins
from tests.system.harness.cluster import Cluster
from tests.system.harness.commands import kvorumctl
from tests.timing import eventually

MEMBERS = 3

soak = pytest.mark.soak


class TlsCluster(Cluster):
    def start(self, node, **options):
        url = self.places[node].url(local.STEP_GATEWAY, "https")
        super().start(node, settings={"listen-client-urls": url, "advertise-client-urls": url}, **options)

    def healthy(self, node):
        with kvorum.client(self.endpoint(node), timeout=2, discover=False) as client:
            try:
                client.get("health")
            except errors.KvorumError:
                return False
        return True


def save(page, url, key, text):
    page.goto(f"{url}edit?key={key}")
    page.fill("textarea", text)
    click(page, "Save")


def saves(page, url, key, text):
    """Save a value, and repeat that as the page advises while an election is in progress."""
    page.goto(f"{url}edit?key={key}")
    page.fill("textarea", text)

    def attempt():
        with page.expect_navigation():
            click(page, "Save")
        return "Saved." in page.inner_text("main")

    eventually(attempt, what="the value saved")
    assert page.inner_text("pre") == text


@contextmanager
def frozen(pids):
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


@contextmanager
def stopped(cluster, *nodes):
    for node in nodes:
        cluster.destroy(node)
    try:
        yield
    finally:
        for node in nodes:
            cluster.start(node, wait=False)
        cluster.await_ready()


def test_a_killed_leader_and_an_outage_are_shown_and_the_pages_recover(page, url, cluster, client):
    page.goto(f"{url}cluster")
    shows(page, "All is well.")
    leader = cluster.leader()
    cluster.destroy(leader)
    page.locator("#members .badge.delete").wait_for()
    page.locator("#members .badge.holder").wait_for()
    shows(page, "Failure tolerance: 0.")

    client.put("outage/k", "before")
    page.goto(f"{url}keys?prefix=outage/")
    cluster.destroy((leader + 1) % 3)
    page.locator("#note", has_text="The data below is from").wait_for()
    shows(page, "before")
    cluster.start(leader, wait=False)
    cluster.start((leader + 1) % 3)
    client.put("outage/k", "after")
    shows(page, "after")
    page.locator("#note").wait_for(state="hidden")
    page.keyboard.press("3")
    shows(page, "All is well.")


@pytest.mark.parametrize(
    ("way", "fault"),
    [
        ("native", "stopped"),
        pytest.param("native", "frozen", marks=soak),
        pytest.param("http", "stopped", marks=soak),
        pytest.param("http", "frozen", marks=soak),
    ],
)
def test_the_pages_work_without_the_named_member(page, cluster, way, fault):
    node = (cluster.leader() + 1) % 3
    endpoint = cluster.endpoint(node) if way == "native" else f"http://{cluster.gateway(node)}"
    with browser.console(endpoint) as url:
        page.goto(f"{url}history")
        with stopped(cluster, node) if fault == "stopped" else frozen(list(filter(None, cluster.pids(node).values()))):
            saves(page, url, f"{way}/{fault}", "goes on")
            for path, text in (f"keys?prefix={way}/", fault), ("history", f"{way}/{fault}"), ("leases", "Leases"):
                assert page.goto(url + path).status == 200
                shows(page, text)
            page.goto(f"{url}cluster")
            page.locator("#members .badge.holder").wait_for()


@soak
def test_with_client_certificates_it_edits_and_fails_over(page, tmp_path):
    files = TlsFiles(tmp_path / "tls")
    certificate, key = files.issue("ada", name="ada")
    flags = f"--cacert={files.ca_file}", f"--cert={certificate}", f"--key={key}"
    with (
        TlsCluster(tmp_path, settings=tls.mutual(files)) as cluster,
        browser.console(f"https://{cluster.gateway(0)}", *flags) as url,
    ):
        saves(page, url, "tls", "first")
        cluster.destroy(0)
        saves(page, url, "tls", "second")
        page.goto(f"{url}history")
        shows(page, "second")
        cluster.destroy(1)
        cluster.destroy(2)
        page.goto(f"{url}keys")
        shows(page, f"https://{cluster.gateway(2)}")
        assert "tcp://" not in page.inner_text("#detail")


@soak
@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["stopped", "frozen"])
def test_on_etcd_it_fails_over(page, tmp_path, fault):
    with etcds.etcd(tmp_path, names="abc") as etcd, browser.console(f"http://{etcd.endpoints[0]}") as url:
        saves(page, url, "etcd", "first")
        os.kill(etcd.pids[0], fault)
        page.goto(f"{url}keys")
        shows(page, "first")
        saves(page, url, "etcd", "second")


@soak
def test_behind_a_tunnel_it_does_not_use_a_local_address_without_proof(page, etcd):
    """etcd has no timeline, so the address that it advertises could be that of another cluster on this machine."""
    with Relay(etcd.removeprefix("http://")) as tunnel, browser.console(f"http://{tunnel.address}") as url:
        saves(page, url, "tunnel", "far")
        with tunnel.outage():
            page.goto(f"{url}key?key=tunnel")
            shows(page, "may belong to another cluster")
            shows(page, tunnel.address)
        shows(page, "Changed at revision")


@soak
def test_an_outage_is_named_and_the_text_outlasts_it(page, cluster):
    with browser.console(cluster.endpoint(0)) as url:
        page.goto(f"{url}edit?key=quorum")
        page.fill("textarea", "typed")
        with stopped(cluster, 1, 2):
            click(page, "Save")
            shows(page, "Nothing was saved.")
            shows(page, "The page Cluster shows")
            assert cluster.endpoint(0) in page.inner_text(".problem:visible")
            assert page.input_value("textarea") == "typed"
            cluster.destroy(0)
            other = page.context.browser.new_page()
            other.goto(f"{url}keys")
            shows(other, "The console cannot reach the cluster")
            assert cluster.endpoint(0) in other.inner_text("#detail")
            other.goto(f"{url}cluster")
            shows(other, "The console cannot reach the cluster")  # as the page, or above an earlier survey
            assert "revision 0" not in other.inner_text("main")
            other.close()
            cluster.start(0, wait=False)
        click(page, "Save")
        shows(page, "Saved.")


@soak
def test_a_save_with_a_lost_response_says_so_and_can_be_repeated(page, etcd):
    with Relay(etcd.removeprefix("http://")) as relay, browser.console(f"http://{relay.address}") as url:

        def loses_the_response(data):
            if b"lost-response" in data:
                relay.stall("responses")
            return False

        relay.stalls_at = loses_the_response
        save(page, url, "unsure", "lost-response")
        shows(page, "The value may have been saved.")
        relay.stalls_at = lambda data: False
        click(page, "Save")
        shows(page, "Saved.")
    with kvorum.client(etcd, timeout=60) as client:
        assert client.get("unsure")[1].version == 1


@soak
def test_a_start_without_a_member_names_the_endpoint_and_the_remedy(cluster):
    with stopped(cluster, 0):
        printed = kvorumctl(cluster.endpoint(0), "ui", "--no-browser")
        assert printed.code == 2
        assert cluster.endpoint(0) in printed.err
        assert "add them to --endpoints" in printed.err
        with browser.console(",".join(cluster.endpoints[:2])) as url:
            assert url


@soak
def test_a_full_quota_and_a_missing_login_are_explained(page, tmp_path):
    with (
        Cluster(tmp_path, nodes=1, settings={"quota-backend-bytes": str(4 << 20)}) as cluster,
        kvorum.client(cluster.endpoints, timeout=60) as client,
        browser.console(cluster.endpoint(0), "--command-timeout=20s") as url,
    ):

        def is_full():
            try:
                client.put(b"fill/" + os.urandom(8), os.urandom(1 << 20))
            except errors.NoSpace:
                return True
            return False

        eventually(is_full, what="the quota full")
        save(page, url, "quota", "typed")
        shows(page, "Nothing was saved. The cluster's quota or a disk is full.")
        assert page.input_value("textarea") == "typed"
        click(page, "Cancel")
        page.goto(f"{url}delete?prefix=fill/")
        page.click("button.danger")
        shows(page, "Deleted")
        for line in "user add root:r", "user grant-role root root", "auth enable":
            assert kvorumctl(cluster.endpoint(0), "--command-timeout=30s", *line.split()).code == 0
        page.goto(f"{url}key?key=quota")
        shows(page, "The cluster requires a login")
        shows(page, "--user NAME")


@soak
@pytest.mark.parametrize("server", ["kvorum", "etcd"])
def test_with_a_password_it_fails_over(page, tmp_path, server):
    with Cluster(tmp_path) if server == "kvorum" else etcds.etcd(tmp_path, names="abc") as cluster:
        endpoint = cluster.endpoint(0) if server == "kvorum" else f"http://{cluster.endpoints[0]}"
        for line in "user add root:r", "role add root", "user grant-role root root", "auth enable":
            assert kvorumctl(endpoint, "--command-timeout=30s", *line.split()).code == 0
        with browser.console(endpoint, "--user=root:r") as url:
            saves(page, url, "login", "first")
            if server == "kvorum":
                cluster.destroy(0)
            else:
                os.kill(cluster.pids[0], signal.SIGKILL)
            page.goto(f"{url}keys")
            shows(page, "first")
            saves(page, url, "login", "second")


@soak
@pytest.mark.parametrize("scheme", ["tcp", "http"])
def test_it_never_moves_to_a_twin_at_an_advertised_address(page, tmp_path, scheme):
    with Cluster(tmp_path / "local", nodes=1) as near:
        advertised = {"advertise-client-urls": f"http://{near.gateway(0)}"}
        with twins.twin_of(near, tmp_path / "far", settings=advertised) as far:
            for cluster in near, far:
                twins.await_timeline(cluster.endpoint(0))
            with browser.console(f"{scheme}://{far.endpoint(0) if scheme == 'tcp' else far.gateway(0)}") as url:
                saves(page, url, "twin", "far")
                page.goto(f"{url}edit?key=twin")
                far.destroy(0)
                click(page, "Save")
                shows(page, "Nothing was saved.")
                shows(page, "another cluster with the same ID")
        with kvorum.client(near.endpoints, timeout=60) as client:
            assert client.get("twin")[0] is None
