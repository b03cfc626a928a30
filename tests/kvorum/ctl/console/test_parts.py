"""The console's guard, its values and its throttle, without a cluster."""

import json
import random
import subprocess
import sys
import threading
from unittest.mock import Mock

import pytest
from werkzeug.test import Client

from kvorum.ctl.console import app, editor, throttle
from kvorum.ctl.console.context import Console
from kvorum.ctl.values import view
from tests.kvorum.fake import FakeNode
from tests.support.ctl import ctl
from tests.timing import HANG_SECONDS

OWN = {"Host": "127.0.0.1:9", "Origin": "http://127.0.0.1:9"}


def request(method, path, headers, *, read_only=False):
    """The response, and the calls to the cluster."""
    cluster = Mock()
    browser = Client(app.create(Console(cluster, None, "", "", read_only), "secret"))
    return browser.open(path, method=method, headers=headers, buffered=True), cluster.method_calls


@pytest.mark.parametrize(
    ("path", "headers", "read_only"),
    [
        ("/delete", OWN, False),
        ("/secre/delete", OWN, False),
        ("/é/delete", OWN, False),
        ("/secret/delete", {"Host": "127.0.0.1:9"}, False),
        ("/secret/delete", OWN | {"Origin": "null"}, False),
        ("/secret/delete", OWN | {"Origin": "http://127.0.0.1:10"}, False),
        ("/secret/delete", {"Host": "localhost.example:9", "Origin": "http://localhost.example:9"}, False),
        ("/secret/delete", OWN, True),
    ],
)
def test_a_foreign_request_reaches_no_page(path, headers, read_only):
    response, calls = request("POST", f"{path}?prefix=a", headers, read_only=read_only)
    assert (response.status_code, calls) == (403, [])
    assert "secret" not in response.text


def test_the_users_own_request_is_served_with_a_strict_policy():
    response, calls = request("POST", "/secret/delete?prefix=%FF", OWN)
    assert (response.status_code, response.location) == (303, "?prefix=%FF")
    assert [name for name, _, _ in calls] == ["hello"], "without a reviewed plan, nothing is deleted"
    for path in "/secret/static/console.js", "/secret/missing", "/missing":
        policy = request("GET", path, {"Host": "localhost:8080"})[0].headers["Content-Security-Policy"]
        assert policy.startswith("default-src 'none'")
        assert "unsafe" not in policy


def test_no_request_deletes_all_keys():
    response, calls = request("POST", "/secret/delete", OWN)
    assert (response.status_code, calls) == (400, [])


def test_a_value_survives_the_editor_and_is_shown_without_control_characters():
    rng = random.Random(0)
    for _ in range(500):
        value = b"".join(rng.choices([b"a", b"\n", b"\r\n", b"\r", b"\0", b"\xff", b"\x1b", "\u202eé".encode()], k=3))
        text, form = editor.editable(value)
        submitted = text.replace("\r\n", "\n").replace("\r", "\n").replace("\0", "\ufffd").replace("\n", "\r\n")
        assert editor.edited(submitted, form) == value
        assert "".join([*view.shown(value).lines, view.preview(value)]).isprintable()


def test_formatted_json_keeps_its_spelling():
    document = {"a": [1, {}, [], {"b": 'x, "{y": \\'}], "c": None}
    assert view.shown(json.dumps(document).encode()).lines == json.dumps(document, indent=2).split("\n")
    assert view.shown(b'{"a":1.10,"a":1e3}').lines == ["{", '  "a": 1.10,', '  "a": 1e3', "}"]
    assert view.shown(b"[" * 30_000 + b"]" * 30_000).kind == "text"


def test_a_read_is_repeated_only_after_a_pause_in_proportion_to_its_duration(monkeypatch):
    now, began = [100.0], []
    monkeypatch.setattr(throttle, "monotonic", lambda: now[0])

    def read(check):
        began.append(now[0])
        now[0] += 2
        return len(began)

    reads = throttle.Throttle()
    while now[0] < 150:
        assert reads.get("name", read, HANG_SECONDS) == len(began)
        assert reads.age("name") == now[0] - began[-1]
        now[0] += 1
    assert began == [100, 122, 144]


def test_a_read_ends_when_no_page_waits_for_it(monkeypatch):
    resume, ended = threading.Event(), []

    def read(check):
        resume.wait(HANG_SECONDS)
        check()
        ended.append("complete")

    reads = throttle.Throttle()
    assert reads.get("name", read, 0) is None
    thread = reads._reads["name"].running
    monkeypatch.setattr(throttle, "ABANDONED_SECONDS", -1)
    resume.set()
    thread.join(HANG_SECONDS)
    assert ended == []


def test_a_missing_extra_is_explained(monkeypatch):
    monkeypatch.setitem(sys.modules, "waitress.server", None)
    code, _, err = ctl("ui")
    assert code == 4
    assert b"-m pip install flask waitress" in err


@pytest.mark.parametrize(("is_running", "code"), [(False, 0), (True, 5)])
def test_a_console_that_stops_in_the_middle_of_a_plan_fails(monkeypatch, is_running, code):
    monkeypatch.setattr("waitress.server.create_server", Mock())
    monkeypatch.setattr("kvorum.ctl.console.app.create", Mock())
    monkeypatch.setattr("kvorum.ctl.console.review._reviews", {"id": Mock(is_running=is_running)})
    monkeypatch.setattr("kvorum.ctl.console.ui.is_etcd", lambda hello: True)
    with FakeNode() as node:
        assert ctl(f"--endpoints={node.address}", "ui", "--no-browser")[0] == code


def test_other_commands_do_not_load_the_console():
    program = "import sys; from kvorum.ctl.main import main; main(['--help']); print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert "kvorum.ctl.console.ui" in loaded
    assert not {"flask", "waitress", "kvorum.ctl.console.app"} & set(loaded)
