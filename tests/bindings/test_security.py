"""Users, tokens that expire, and CURVE. test_refused_keys.py has keys that are refused while their client runs."""

from __future__ import annotations

import contextlib
import json
import shutil
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from zmq.auth import load_certificate

import kvorum
from kvorum import errors, txn
from tests.bindings.driver import Client, Connect, Failed, Handle, Pending
from tests.bindings.routes import Route
from tests.bindings.updates import Run, Update
from tests.support.curve_cluster import CurveCluster
from tests.support.rotating_cluster import Rotating
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import slowness

TOKEN_SECONDS = 2
ADA = {"user": "ada", "password": "pässword"}
Z85_PATH = "/etc/kvorum/production/keys/cluster1.key"
"""A path that is also 32 bytes in Z85."""


@pytest.fixture(scope="package")
def guarded(route: Route, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """One node with authentication. ada may use the keys under `ada/`."""
    settings = {"auth-token-ttl": str(TOKEN_SECONDS)}
    with route.cluster(tmp_path_factory.mktemp("users"), nodes=1, settings=settings, shared=True) as cluster:
        with kvorum.client(cluster.endpoints, timeout=60) as admin:
            for user, password in ("root", "root"), ADA.values():
                admin.add_user(user, password)
                admin.add_role(user)
                admin.grant_role(user, user)
            admin.grant_permission("ada", "readwrite", *txn.prefix_range("ada/"))
            admin.enable_auth()
        yield cluster


@pytest.fixture(scope="package")
def encrypted(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CurveCluster]:
    """The key `client` is allowed from the start, because a node takes a moment to notice a new one."""
    cluster = CurveCluster(tmp_path_factory.mktemp("curve"))
    cluster.key("client")
    with cluster:
        yield cluster


def test_a_user_has_only_their_permissions(connect: Connect, guarded: Cluster, language: str, prefix: bytes) -> None:
    client, key = connect(language, guarded.endpoints, **ADA), b"ada/" + prefix
    watch = client.create("watch", key=key)
    client("put", key=key, value=b"v")
    assert watch.events(1)[0]["pair"] == client("stream", key=key)["pairs"][0]
    client.create("lock", name=key + b"lock", ttl=60).end()
    for op in "put", "get", "stream":
        failed = client.start(op, key=b"other", value=b"").failure()
        assert (failed.kind, failed.text) == ("refused", errors.PermissionDenied.text)
    assert Handle(client, "watch", key=b"other").created.failure().kind == "refused"


def test_an_update_needs_only_the_permissions_for_its_keys(
    connect: Connect, guarded: Cluster, language: str, prefix: bytes
) -> None:
    client, key = connect(language, guarded.endpoints, **ADA), b"ada/" + prefix

    def update(read: bytes, written: bytes) -> Pending:
        def copy(run: Run) -> None:
            run("put", key=key, value=b"")
            run("put", key=written, value=run.value(read) or b"")

        return Update(client).play(copy)

    for read, written in (b"other", key + b"to"), (key + b"from", b"other"):
        failed = update(read, written).failure()
        assert (failed.kind, failed.text) == ("refused", errors.PermissionDenied.text)
    assert client("get", key=key, prefix=True)["count"] == 0
    update(key + b"from", key + b"to").answer()
    assert client("get", key=key, prefix=True)["count"] == 2


def test_a_wrong_or_missing_password_is_refused(connect: Connect, guarded: Cluster, language: str) -> None:
    for login, error in ({"user": "ada", "password": "wrong"}, errors.AuthFailed), ({}, errors.UserEmpty):
        failed = connect(language, guarded.endpoints, **login).start("put", key=b"ada/k", value=b"").failure()
        assert (failed.kind, failed.text) == ("refused", error.text)


def test_a_user_can_be_given_without_authentication(connect: Connect, cluster: Cluster, language: str) -> None:
    assert connect(language, cluster.endpoints, **ADA)("put", key=b"ada/k", value=b"")["revision"] > 1


def new_token_expires(cluster: Cluster) -> bool:
    """Whether a token is invalid after its TTL. Then the unused older ones are too."""

    def post(path: str, body: dict[str, str], **headers: str) -> dict[str, str]:
        request = urllib.request.Request(f"http://{cluster.gateway(0)}/v3/{path}", json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=60) as response:
            return dict(json.load(response))

    token = post("auth/authenticate", {"name": "root", "password": "root"})["token"]
    time.sleep(TOKEN_SECONDS + 1.2)
    try:
        post("kv/range", {"key": "AA=="}, Authorization=token)
    except urllib.error.HTTPError as error:
        return errors.InvalidAuthToken.text in error.read().decode()
    return False


def test_clients_log_in_again_when_their_token_ends(
    route: Route, connect: Connect, guarded: Cluster, prefix: bytes
) -> None:
    """The first call after the end of a token is a write for some clients, and a watch or a stream for others."""
    key, ops = b"ada/" + prefix, ("put", "stream", "watch")
    clients = {
        (language, op): connect(language, guarded.endpoints, **ADA) for language in route.languages for op in ops
    }

    def use_all() -> None:
        for (_, op), client in clients.items():
            if op == "watch":
                assert client.create("watch", key=key, revision=1).events(1)[0]["pair"]["version"] == 1
            else:
                client(op, key=key, value=b"")

    use_all()
    eventually(lambda: new_token_expires(guarded), what="the expiry of a token")
    use_all()
    with kvorum.client(guarded.endpoints, user="root", password="root", timeout=60) as admin:
        admin.change_password(*ADA.values())
        use_all()
        assert admin.get_response(key).kvs[0].version == 3 * len(route.languages)


@pytest.mark.routes("native")
def test_a_running_watch_outlasts_a_change_of_its_password(
    route: Route, connect: Connect, guarded: Cluster, prefix: bytes
) -> None:
    """A call that fails in between drops the client's token, and no login can replace it."""
    key, user = b"ada/" + prefix, prefix.decode().rstrip("/")
    with kvorum.client(guarded.endpoints, user="root", password="root", timeout=60) as admin:
        admin.add_user(user, "old")
        admin.grant_role(user, "ada")
        clients = [connect(language, guarded.endpoints, user=user, password="old") for language in route.languages]
        watches = [client.create("watch", key=key) for client in clients]
        admin.change_password(user, "new")
        for client in clients:
            assert client.start("get", key=key).failure().text == errors.AuthFailed.text
        revision = admin.put(key, "").header.revision
    for watch in watches:
        assert watch.events(1)[0]["pair"]["mod"] == revision


@pytest.mark.soak
@pytest.mark.routes("native")
def test_a_login_may_take_longer_than_the_timeout(connect: Connect, language: str, tmp_path: Path) -> None:
    """The calls that time out meanwhile do not restart it."""
    with Cluster(tmp_path, nodes=1, settings={"bcrypt-cost": "15"}) as cluster:
        with kvorum.client(cluster.endpoints, timeout=60) as admin:
            admin.add_user("root", "root")
            admin.add_role("root")
            admin.grant_role("root", "root")
            admin.enable_auth()
        client = connect(language, cluster.endpoints, user="root", password="root", timeout_ms=600)
        eventually(lambda: client("get", key=b"k"), tolerated=(Failed,), what="a login")


def curve_options(cluster: CurveCluster, client_key: Path) -> dict[str, str]:
    return {"curve_server_key": str(cluster.server), "curve_client_key": f"{client_key}_secret"}


def use_everything(client: Client, key: bytes, rounds: int) -> None:
    """Write, read, stream, watch and lock, while a short lease is renewed."""
    watch, lease = client.create("watch", key=key), client.create("lease", ttl=round(3 * slowness()))
    for count in range(1, rounds + 1):
        client("put", key=key, value=b"", lease=lease["lease"])
        assert client("stream", key=key)["pairs"][0]["version"] == count
        client.create("watch", key=key).end()
        client.create("lock", name=key, ttl=60).end()
    assert [event["pair"]["version"] for event in watch.events(rounds)] == list(range(1, rounds + 1))
    assert not lease.notices


@pytest.mark.routes("native")
@pytest.mark.parametrize("rounds", [5, pytest.param(100, marks=pytest.mark.soak)])
def test_c25_changes_of_other_users_and_roles_fail_nothing(
    route: Route, connect: Connect, tmp_path: Path, rounds: int
) -> None:
    cluster = CurveCluster(tmp_path)
    root_key = cluster.key("root", "root")
    logins = {
        "key": curve_options(cluster, cluster.key("ada", "ada")),
        "password": curve_options(cluster, cluster.key("nameless")) | ADA,
    }
    with cluster, cluster.client(root_key, timeout=60) as admin, contextlib.ExitStack() as stack:
        for user, password in ("root", "root"), ADA.values():
            admin.add_user(user, password)
            admin.add_role(user)
            admin.grant_role(user, user)
        admin.grant_permission("ada", "readwrite", *txn.prefix_range("ada/"))
        admin.enable_auth()
        clients = {
            f"ada/{language}-{name}".encode(): stack.enter_context(connect(language, cluster.endpoints, **options))
            for language in route.languages
            for name, options in logins.items()
        }
        with ThreadPoolExecutor(len(clients)) as threads:
            uses = [threads.submit(use_everything, client, key, rounds) for key, client in clients.items()]
            while not all(use.done() for use in uses):
                admin.add_role("other")
                admin.add_user("other", "secret")
                admin.remove_user("other")
                admin.remove_role("other")
        for use in uses:
            use.result()


@pytest.mark.routes("native")
def test_c26_calls_and_watches_with_a_refused_key_fail_with_the_cause(
    route: Route, connect: Connect, encrypted: CurveCluster
) -> None:
    unlisted = curve_options(encrypted, encrypted.key("refused", allowed=False))
    clients = [connect(language, encrypted.endpoints, **unlisted) for language in route.languages]
    puts = [client.start("put", key=b"k", value=b"") for client in clients]
    watches = [Handle(client, "watch", key=b"k").created for client in clients]
    for pending in puts + watches:
        failed = pending.failure()
        assert (failed.kind, "CURVE key" in failed.text) == ("refused", True), failed


@pytest.mark.routes("native")
def test_curve_hides_calls_and_watches(connect: Connect, encrypted: CurveCluster, language: str) -> None:
    endpoints = [encrypted.address("native").removeprefix("tcp://")]
    client = connect(language, endpoints, **curve_options(encrypted, encrypted.keys / "client.key"))
    before = {name: len(encrypted.relays[name].seen) for name in ("native", "watch")}
    key, value = f"visible/{language}".encode(), b"visible" * 20_000
    watch = client.create("watch", key=key)
    client("put", key=key, value=value)
    assert watch.events(1)[0]["pair"]["value"] == client("get", key=key)["pairs"][0]["value"] == value
    for name, start in before.items():
        seen = encrypted.relays[name].seen[start:]
        assert len(seen) > len(value), name
        assert b"visible" not in seen, name


@pytest.mark.routes("native")
def test_curve_admits_only_allowed_keys(connect: Connect, encrypted: CurveCluster, language: str) -> None:
    unlisted = curve_options(encrypted, encrypted.key(f"{language}-unlisted", allowed=False))
    clients = [connect(language, encrypted.endpoints, timeout_ms=300, **options) for options in (unlisted, {})]
    for put in [client.start("put", key=b"k", value=b"") for client in clients]:
        assert put.failure().kind in ("refused", "unavailable")


@pytest.mark.routes("native")
def test_client_without_keys_is_told_why_at_once(connect: Connect, encrypted: CurveCluster, language: str) -> None:
    failed = connect(language, encrypted.endpoints).start("put", key=b"k", value=b"").failure()
    assert (failed.kind, "needs CURVE keys" in failed.text) == ("refused", True)


@pytest.mark.routes("native")
def test_one_file_can_hold_both_keys(connect: Connect, encrypted: CurveCluster, language: str) -> None:
    """As the node key does."""
    keys = dict.fromkeys(("curve_server_key", "curve_client_key"), f"{encrypted.server}_secret")
    assert connect(language, encrypted.endpoints, **keys)("put", key=b"k", value=b"")["revision"] > 1


def key_forms(path: Path) -> Iterator[str]:
    """The ways in which the key of this file can arrive."""
    content = path.read_text()
    public, secret = load_certificate(path)
    bare = (secret or public).decode()
    yield from (content, "\ufeff\n " + content.replace("\n", " \r\n"), bare, f" {bare}\r\n")


@pytest.mark.routes("native")
def test_keys_can_be_given_as_text_or_bytes(connect: Connect, encrypted: CurveCluster, language: str) -> None:
    """The client of a watch or lease has further connections, which need the keys too."""
    pairs = zip(key_forms(encrypted.server), key_forms(encrypted.keys / "client.key_secret"), strict=True)
    for number, (server, own) in enumerate(pairs):
        keys = {"curve_server_key_data": server, "curve_client_key_data": own}
        for as_bytes in False, True:
            with connect(language, encrypted.endpoints, curve_bytes=as_bytes, **keys) as client:
                assert client("put", key=b"k", value=b"")["revision"] > 1
                if as_bytes and not number:
                    assert client.create("watch", key=b"k", revision=1).events(1)
                    client.create("lock", name=b"key-data", ttl=60).end()


@pytest.mark.routes("native")
def test_a_bad_key_is_refused_at_once_and_not_repeated(
    connect: Connect, encrypted: CurveCluster, language: str
) -> None:
    path = encrypted.keys / "client.key_secret"
    content = path.read_text()
    public, secret = (key.decode() for key in load_certificate(path) if key)
    other = load_certificate(encrypted.server)[0].decode()
    causes = {
        " \r\n": "is empty",
        secret[:-1]: "nor a key of 40 Z85 characters",
        secret[:-1] + "é": "nor a key of 40 Z85 characters",
        secret[:-5] + "#####": "nor a key of 40 Z85 characters",
        str(path): "For a path, use",
        Z85_PATH: "For a path, use",
        path.with_suffix(".key").read_text(): "has no secret key",
        content.replace("public-key", "# public-key"): "it has no public key",
        content.replace(secret, secret[:-1]): "a key is not 40 characters of Z85",
        content.replace(public, other): "its two keys do not belong together",
    }
    given = [
        ({"curve_server_key_data": other, "curve_client_key_data": data}, cause) for data, cause in causes.items()
    ] + [
        ({"curve_server_key": str(encrypted.server), "curve_client_key": data}, "not the key itself, for which")
        for data in (secret, content)
    ]
    for keys, cause in given:
        with pytest.raises(Failed) as raised:
            connect(language, encrypted.endpoints, **keys)
        assert raised.value.kind == "other"
        assert cause in raised.value.text
        assert not any(secret[at : at + 8] in raised.value.text for at in range(0, 40, 8))


@pytest.mark.soak
@pytest.mark.routes("native")
def test_changed_key_files_are_read_again(connect: Connect, language: str, tmp_path: Path) -> None:
    """Each restart of the node makes the client connect again. Its watch and its lease go on."""
    with Rotating(tmp_path, 1) as cluster:
        own = cluster.keys / "app.key_secret"
        client = connect(language, cluster.endpoints, curve_server_key=str(cluster.server), curve_client_key=str(own))
        watch, lease = client.create("watch", key=b"k"), client.create("lease", ttl=60)

        def restart_and_put(count: int) -> None:
            cluster.stop(0)
            cluster.start(0)
            client("put", key=b"k", value=b"", lease=lease["lease"])
            assert [event["pair"]["version"] for event in watch.events(count)] == list(range(1, count + 1))

        cluster.server.unlink()
        own.write_text((cluster.keys / "new-app.key_secret").read_text()[:-20])
        restart_and_put(1)
        shutil.copy(cluster.keys / "new.key", cluster.server)
        shutil.copy(cluster.keys / "new-app.key_secret", own)
        shutil.copy(cluster.keys / "new.key_secret", cluster.file(0))
        (cluster.allowed / "app.key").unlink()
        restart_and_put(2)
