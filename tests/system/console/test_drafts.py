"""The editor keeps typed text until it is saved or cancelled, and restores it only where it belongs."""

from urllib.parse import urlsplit

import pytest

from ops import browser
from tests.support.relay import Relay
from tests.system.console.pages import click, shows
from tests.timing import eventually

MEMBERS = 2

soak = pytest.mark.soak


@pytest.fixture
def page(chromium):
    """A page whose user agrees to leave an unsaved text."""
    with chromium.new_page() as page:
        faults = []
        page.set_default_timeout(90_000)
        page.on("dialog", lambda dialog: dialog.accept())
        page.on("pageerror", lambda error: faults.append(error))
        yield page
    assert faults == []


@pytest.fixture
def port(url):
    with Relay(urlsplit(url).netloc) as relay:
        yield relay


def through(port, url):
    """Forward the port to the console at `url`, and return its URL there."""
    port.target = urlsplit(url).netloc
    port.reset()
    return url.replace(port.target, port.address)


def drafts(page):
    page.wait_for_load_state()
    return page.evaluate("sessionStorage.length + localStorage.length")


def test_the_text_outlasts_a_cut_port_and_goes_when_it_is_saved(page, url, port, client):
    page.goto(f"{through(port, url)}edit?prefix=cut/")
    page.fill("#name", "key")
    page.fill("textarea", "typed")
    with port.outage():
        click(page, "Save")
        page.locator("#unreachable").wait_for()
        assert page.input_value("textarea") == "typed"
    page.reload()
    page.locator("#restored").wait_for()
    click(page, "Save")
    shows(page, "Saved.")
    assert (client.get("cut/key")[0], drafts(page)) == (b"typed", 0)


def test_a_restored_text_does_not_overwrite_a_newer_value(page, url, client):
    client.put("newer", "first")
    page.goto(f"{url}edit?key=newer")
    page.fill("textarea", "mine")
    page.goto(f"{url}edit?key=another")
    assert page.input_value("textarea") == ""
    client.put("newer", "theirs")
    page.go_back()
    for _ in "before the conflict was shown", "and after it":
        page.reload()
        page.locator("#outdated").wait_for()
        click(page, "Save")
        assert (page.inner_text("#theirs"), page.input_value("textarea")) == ("theirs", "mine")
    click(page, "Cancel")
    shows(page, "Changed at revision")
    assert (client.get("newer")[0], drafts(page)) == (b"theirs", 0)


@soak
def test_a_restarted_console_restores_the_text_only_for_the_same_cluster(page, url, port, cluster, etcd):
    page.goto(f"{through(port, url)}edit?key=restart")
    page.fill("textarea", "typed")
    with browser.console(etcd) as other:
        other = through(port, other)
        click(page, "Save")
        page.locator("#restarted").wait_for()
        page.goto(f"{other}edit?key=restart")
        assert page.input_value("textarea") == ""
    with browser.console(cluster.endpoint(1)) as again:
        page.goto(f"{through(port, again)}edit?key=restart")
        assert page.input_value("textarea") == "typed"
        with page.expect_navigation():
            click(page, "Discard it")
        assert (page.input_value("textarea"), drafts(page)) == ("", 0)


@soak
def test_a_refused_text_outlasts_a_reload_in_its_format(page, url):
    page.goto(f"{url}edit?key=refused")
    with page.expect_navigation():
        page.select_option("select", "hex")
    digits = ("ff" * 32 + "\n") * 52_000
    page.evaluate("(text) => (document.querySelector('textarea').value = text)", digits)
    click(page, "Save")
    shows(page, "Nothing was saved. The request is too large.")
    page.reload()
    assert page.input_value("select") == "hex"
    assert page.input_value("textarea") == digits


@soak
def test_nothing_can_be_typed_that_the_response_to_a_save_would_replace(page, url):
    page.goto(f"{url}edit?key=slow")
    page.fill("textarea", "typed")
    page.evaluate("() => { editor.submit = () => (window.isSent = true); }")  # the response never comes
    click(page, "Save")
    eventually(lambda: page.evaluate("window.isSent"), what="the form sent")
    page.focus("textarea")
    page.keyboard.type(" later")
    assert page.input_value("textarea") == "typed"
