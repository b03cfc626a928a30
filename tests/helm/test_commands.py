"""The commands that the chart and its page need: the Secret, the shrink check, and a password from a file."""

from __future__ import annotations

import base64
import io
import json
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from cluster.certificates import reading
from cluster.cli.main import main
from cluster.config import root_password
from kvorum._shared.backup.targets import request_digest
from kvorum.ctl.base import passwords
from kvorum.ctl.base.errors import Failure
from kvorum.ctl.cluster import statefulset
from kvorum.ctl.main import cli


def files_of(secret: dict[str, Any]) -> dict[str, bytes]:
    return {name: base64.b64decode(text) for name, text in secret["data"].items()}


def new_secret(capsys: pytest.CaptureFixture[str]) -> dict[str, Any]:
    assert main(["cert", "secret", "peers", "--host", "*.a.svc,b.svc", "--days", "1"]) == 0
    return json.loads(capsys.readouterr().out)


def renew(monkeypatch: pytest.MonkeyPatch, text: str) -> int:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    return main(["cert", "renew-secret"])


def test_a_renewal_changes_only_the_certificate_of_a_secret(capsys, monkeypatch) -> None:
    secret = new_secret(capsys)
    secret["metadata"] |= {"namespace": "store", "resourceVersion": "7"}
    assert renew(monkeypatch, json.dumps(secret)) == 0
    renewed = json.loads(capsys.readouterr().out)
    before, after = files_of(secret), files_of(renewed)
    (old,), (new,), (ca,) = map(reading.certificates, (before.pop("tls.crt"), after.pop("tls.crt"), after["ca.crt"]))
    assert (renewed["metadata"], after) == (secret["metadata"], before)
    assert list(new.hosts) == list(old.hosts) == ["*.a.svc", "b.svc"]
    assert new.ends > old.ends + 1800 * 86400
    assert all((ca.signed(new), new.serves, new.connects, new.has_key(reading.private_key(after["tls.key"]))))


def test_a_renewal_prints_nothing_for_wrong_input(capsys, monkeypatch) -> None:
    secret, other = new_secret(capsys), new_secret(capsys)
    foreign = secret | {"data": secret["data"] | {"tls.crt": other["data"]["tls.crt"]}}
    del secret["data"]["ca.key"]
    cases = dict.fromkeys(("", "kind: Secret", "[]", '{"items": []}', '{"data": {"a": 1}}'), "must be one Secret")
    for text, cause in (cases | {json.dumps(secret): "has no ca.key", json.dumps(foreign): "another CA"}).items():
        assert renew(monkeypatch, text) == 64
        out, err = capsys.readouterr()
        assert (out, cause in err) == ("", True), err


@pytest.mark.parametrize("content", [b"a b ", b"a b \n", b"\xef\xbb\xbfa b \r\n", "a b \r\n".encode("utf-16")])
def test_kvorumctl_reads_a_password_file_as_a_node_does(tmp_path: Path, content: bytes) -> None:
    (path := tmp_path / "password").write_bytes(content)
    assert passwords.from_file(str(path)).encode() == root_password.read(str(path)) == b"a b "


@pytest.mark.parametrize(("content", "cause"), [(None, "No such file"), (b"\n", "empty"), (b"\xff", "UTF-8")])
def test_an_unusable_password_file_is_refused(tmp_path: Path, content: bytes | None, cause: str) -> None:
    if content is not None:
        (tmp_path / "password").write_bytes(content)
    with pytest.raises(Failure) as refused:
        passwords.from_file(str(tmp_path / "password"))
    assert cause in refused.value.text


def page(applied: int, *ordinals: int) -> str:
    members = [f'kvorum_cluster_member{{name="db-{one}",role="voter",server_id="a{one}"}} 1.0\n' for one in ordinals]
    return f"etcd_server_proposals_applied_total {float(applied)}\n{''.join(members)}"


CanScale = Callable[..., Result]


@pytest.fixture
def can_scale(monkeypatch: pytest.MonkeyPatch) -> Iterator[CanScale]:
    """Runs the command against pods with these metrics. A pod with None does not respond."""
    pages: dict[str, str | None] = {}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if (text := pages[self.headers["Host"].rpartition(":")[0].strip("[]")]) is not None:
                self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + text.encode())

    def resolve(host: str, port: int | None, *rest: object, **more: object) -> list[tuple[Any, ...]]:
        """The Service leads to the pods' addresses, and each of those to the one server."""
        if host == "broken" or not pages:
            raise socket.gaierror(socket.EAI_AGAIN if host == "broken" else socket.EAI_NONAME, "no address")
        addresses = pages if host == "peers.store.svc.local" else ["127.0.0.1"]
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, port)) for address in addresses]

    def run(
        replicas: int, pods: dict[int, str | None], service: str = "peers.store.svc.local", **options: str
    ) -> Result:
        pages.update({f"127.0.1.{ordinal}": text for ordinal, text in pods.items()})
        pages.update({f"::ffff:127.0.1.{ordinal}": text for ordinal, text in pods.items()})
        words = ["member", "can-scale", "db", service, str(replicas), f"--metrics-port={server.server_port}"]
        variables = {f"CHECK_{name.upper()}": text for name, text in options.items()}
        return CliRunner().invoke(cli, words, env=variables, catch_exceptions=False)

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        monkeypatch.setattr(socket, "getaddrinfo", resolve)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield run
        server.shutdown()


@pytest.mark.parametrize(
    ("replicas", "pods", "code"),
    [
        pytest.param(3, {}, 0, id="a first installation"),
        pytest.param(3, {0: None, 1: None, 2: page(0)}, 0, id="the repair of a broken cluster"),
        pytest.param(5, {0: page(9, 0, 1, 2)}, 0, id="growing"),
        pytest.param(1, {0: page(9, 0), 1: None, 2: page(7, 0, 1, 2)}, 0, id="a removed member has an old list"),
        pytest.param(1, {0: page(7, 0), 1: page(9, 0, 1)}, 10, id="a remaining member has an old list"),
        pytest.param(2, {0: page(9, 0, 1, 2)}, 10, id="the member's pod is already gone"),
        pytest.param(1, {0: None, 1: None, 2: page(0)}, 1, id="shrinking a broken cluster"),
    ],
)
def test_scaling_is_refused_only_if_a_member_may_lose_its_pod(
    can_scale: CanScale, replicas: int, pods: dict[int, str | None], code: int
) -> None:
    done = can_scale(replicas, pods)
    assert done.exit_code == code, done.output


def test_a_failure_of_dns_is_not_taken_for_a_first_installation(can_scale: CanScale) -> None:
    with pytest.raises(Failure) as failed:
        can_scale(1, {}, "broken")
    assert "cannot resolve broken" in failed.value.text


def test_a_refusal_has_the_steps(can_scale: CanScale) -> None:
    steps = [line.strip() for line in can_scale(3, {0: page(9, *range(5))}).output.splitlines() if "kubectl" in line]
    assert steps == [
        "kubectl -n store exec db-0 -- kvorumctl member remove a4  # db-4",
        "kubectl -n store exec db-0 -- kvorumctl member remove a3  # db-3",
        "kubectl -n store delete pvc data-db-4 data-db-3",
    ]


LEADS, WRONG_PASSWORD = "etcd_server_has_leader 1.0\n", "kvorum_root_password_file_mismatch 1.0\n"
ONE = page(9, 0)


def restored(source: str, point: str = "") -> str:
    digest = request_digest(source, point) if source else ""
    return f'{ONE}kvorum_initial_backup_info{{restored="{digest}"}} 1.0\n'


@pytest.mark.parametrize(
    ("options", "pages", "refusal"),
    [
        ({"restore_from": "s3://a"}, [restored("s3://a"), restored("s3://a")], ""),
        ({"restore_from": "s3://a"}, [restored("")], "restores nothing"),
        ({"restore_from": "s3://a"}, [restored("s3://a"), restored("")], "restores nothing"),
        ({"restore_from": "s3://a", "restore_point": "7"}, [restored("s3://a")], "restores nothing"),
        ({}, [restored("")], ""),
        ({"forced": "db-0"}, [ONE], ""),
        ({"forced": "db-0"}, [ONE + LEADS], "--set forceNewCluster="),
        ({}, [ONE + WRONG_PASSWORD], ""),
        ({"applied": "true"}, [ONE + WRONG_PASSWORD], "kubectl -n store exec db-0 -- kvorum reset-root-password"),
        ({"applied": "true"}, [ONE + WRONG_PASSWORD, ONE], ""),
        ({"applied": "true"}, [page(9, *range(11))], "--set replicas=11"),
    ],
)
def test_a_value_that_cannot_take_effect_is_refused(can_scale: CanScale, options, pages, refusal: str) -> None:
    done = can_scale(3, dict(enumerate(pages)), **options)
    assert done.exit_code == (10 if refusal else 0), done.output
    assert refusal in done.output


def test_the_hook_waits_for_starting_pods(can_scale: CanScale, monkeypatch: pytest.MonkeyPatch) -> None:
    surveys = iter([(0, []), (1, [])])
    survey = statefulset._survey
    monkeypatch.setattr(statefulset, "_survey", lambda *arguments: next(surveys, None) or survey(*arguments))
    monkeypatch.setattr(statefulset, "_PAUSE_SECONDS", 0)
    done = can_scale(1, {0: restored("")}, restore_from="s3://a", applied="true", wait="600")
    assert (done.exit_code, "restores nothing" in done.output) == (10, True)


@pytest.mark.parametrize(
    ("options", "text"),
    [({"forced": "db-0"}, ONE + LEADS), ({"applied": "true"}, ONE + WRONG_PASSWORD), ({"applied": "true"}, page(9, 3))],
)
def test_steps_with_an_upgrade_also_work_after_a_refused_rollback(can_scale: CanScale, options, text: str) -> None:
    output = can_scale(3, {0: text}, **options).output
    assert "`helm upgrade`" in output
    assert "first roll back to the revision that `helm history` shows as deployed" in output


def test_the_hook_does_not_wait_for_pods_that_lack_their_secret(can_scale: CanScale, monkeypatch) -> None:
    monkeypatch.setattr(statefulset.time, "sleep", pytest.fail)
    assert can_scale(3, {}, applied="true", wait="600").exit_code == 0


def test_a_page_of_another_program_is_no_report(can_scale: CanScale) -> None:
    assert can_scale(1, {0: "<html>a page</html>", 1: None}).exit_code == 1
