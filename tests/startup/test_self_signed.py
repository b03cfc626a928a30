"""The certificates of auto-TLS are created and renewed (cluster/startup/self_signed.py and renewal.py)."""

import errno
import itertools
import os
import time
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509

from cluster.certificates import reading
from cluster.certificates.issuing import DAY
from cluster.config import node
from cluster.startup import certificates, renewal, self_signed
from native.edge import Edge, TlsError

SETTINGS = {
    "listen-client-urls": "https://127.0.0.1:2379",
    "listen-peer-urls": "https://127.0.0.1:2380",
    "auto-tls": "true",
    "peer-auto-tls": "true",
    "self-signed-cert-validity": "2",
}


@pytest.fixture
def config(tmp_path):
    config = node.resolve(SETTINGS | {"data-dir": str(tmp_path)}, str(tmp_path))
    self_signed.maintain(config, time.time())
    return config


def loaded(config):
    """Both certificates, which must be usable with their keys."""
    for tls in (config.tls, config.peer_tls):
        with closing(Edge([])) as front:
            certificates.load(front, tls)
    return [reading.certificates(Path(tls.certificate).read_bytes())[0] for tls in (config.tls, config.peer_tls)]


def test_a_new_certificate_is_for_a_server_and_has_its_own_key(config):
    client, peer = loaded(config)
    for one in (client, peer):
        assert (one.subject, one.issuer, one.ends - one.starts) == ("O=kvorum", "O=kvorum", 730 * DAY)
        assert (one.is_ca, one.serves, one.connects, one.signed(one)) == (False, True, False, True)
        assert one.starts <= time.time()
    assert client.parsed.public_key() != peer.parsed.public_key()


@pytest.mark.parametrize(
    ("url", "name"),
    [
        ("https://[0:0::1]:2379", "::1"),
        ("https://Etcd_1.example.:2379", "Etcd_1.example."),
        ("https://bücher.example:2379", "xn--bcher-kva.example"),
        ("unixs:///run/etcd.sock", "etcd.sock"),
    ],
)
def test_a_new_certificate_names_each_host_once(tmp_path, url, name):
    config = node.resolve(SETTINGS | {"data-dir": str(tmp_path)}, str(tmp_path))
    config = config._replace(advertise_client_urls=(url, "https://127.0.0.1:1", url))
    self_signed.maintain(config, time.time())
    names = reading.extension(loaded(config)[0].parsed, x509.SubjectAlternativeName)
    assert [str(one.value) for one in names] == ["127.0.0.1", name]


def test_a_name_that_no_certificate_can_hold_is_reported(tmp_path):
    config = node.resolve(SETTINGS | {"data-dir": str(tmp_path)}, str(tmp_path))
    with pytest.raises(TlsError, match=r"ü\.\.example"):
        self_signed.maintain(config._replace(advertise_client_urls=("https://ü..example:2379",)), time.time())


@pytest.mark.parametrize(("days", "is_due"), [(-20000, False), (680, False), (690, True), (5000, True)])
def test_a_renewal_changes_only_the_dates(config, days, is_due):
    before, now = loaded(config), int(time.time()) + days * DAY
    self_signed.maintain(config, now)
    for old, new in zip(before, loaded(config), strict=True):
        assert (new.ends, new.starts) == (now + 730 * DAY if is_due else old.ends, old.starts)
        assert (list(new.parsed.extensions), new.subject) == (list(old.parsed.extensions), old.subject)
        assert new.parsed.public_key() == old.parsed.public_key()


class Crash(BaseException):
    pass


@pytest.mark.parametrize("state", ["expired", "no key", "no certificate", "empty", "another key"])
def test_a_crash_at_any_step_is_harmless(config, monkeypatch, state):
    key, certificate, now = Path(config.tls.key), Path(config.tls.certificate), time.time()
    for steps in itertools.count():
        if state == "expired":
            now += 800 * DAY
        elif state.startswith("no "):
            (key if state == "no key" else certificate).unlink()
        else:
            key.write_bytes(b"" if state == "empty" else Path(config.peer_tls.key).read_bytes())
        left = iter(range(steps))

        def crashing(call, left=left):
            def step(*arguments):
                if next(left, None) is None:
                    raise Crash
                return call(*arguments)

            return step

        is_finished = False
        with monkeypatch.context() as patch, suppress(Crash):
            for name in ("fsync", "replace", "unlink"):
                patch.setattr(os, name, crashing(getattr(os, name)))
            self_signed.maintain(config, now)
            is_finished = True
        if state == "expired":
            loaded(config)
        self_signed.maintain(config, now)
        assert all(one.ends > now for one in loaded(config))
        if is_finished:
            break
    assert steps >= 8


def test_a_full_disk_keeps_the_old_certificate(config, monkeypatch):
    def full(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    before, warnings = loaded(config), []
    monkeypatch.setattr(os, "fsync", full)
    monkeypatch.setattr(self_signed.log, "warn", warnings.append)
    self_signed.maintain(config, time.time() + 700 * DAY)
    assert loaded(config) == before
    assert ["No space left" in text for text in warnings] == [True, True]


def test_the_check_runs_each_hour_and_after_a_step_of_the_clock(config, monkeypatch):
    clock, started = SimpleNamespace(now=0), []

    def spawn(arguments, environment):
        started.append(clock.now)
        return SimpleNamespace(poll=lambda: 0, returncode=0)

    monkeypatch.setattr(renewal, "time", SimpleNamespace(time=lambda: clock.now))
    monkeypatch.setattr(renewal, "spawn", spawn)
    timer = renewal.Renewal(config, {}, lambda: "node.json")
    for clock.now in (5, 3599, 3600, 3605, 10**9, 10**9 + 5, 4000):
        assert timer.poll() == renewal.POLL_SECONDS
    assert started == [3600, 10**9, 4000]
    assert renewal.Renewal(node.resolve({}, "/run"), {}, lambda: "node.json").poll() is None
