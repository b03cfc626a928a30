"""What a process reports about its TLS files (cluster/startup/tls_watch.py, native/src/tls/tls_periods.h)."""

import time
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from cluster.apply.setup_facts import SetupFacts
from cluster.certificates import issuing, reading
from cluster.certificates.issuing import DAY, Pair
from cluster.config import node
from cluster.runtime import loaded_files
from cluster.startup import tls_watch
from kvorum._shared.overview.diagnosis import problems
from kvorum._shared.overview.survey import Survey
from tests.support.surveys import seen

NOW = time.time()
CA, ENDING, ENDED = (issuing.make_ca(f"ca {days}", NOW - 100 * DAY, 100 + days) for days in (900, 5, -5))
LEAF = issuing.issue(CA, "n1", ["127.0.0.1"], now=NOW, days=300)


def ending(pem, signer, days):
    """The same certificate with another end."""
    old = reading.certificates(pem)[0].parsed
    end = datetime.fromtimestamp(NOW + days * DAY, UTC)
    fields = old.issuer, old.subject, old.public_key(), x509.random_serial_number(), old.not_valid_before_utc, end
    builder = x509.CertificateBuilder(*fields, list(old.extensions))
    return builder.sign(reading.private_key(signer), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


class Member:
    """The raft process of a member that has TLS for its peers and its metrics."""

    def __init__(self, directory):
        self.directory = directory
        settings = {"listen-peer-urls": "https://127.0.0.1:2380", "listen-metrics-urls": "https://127.0.0.1:2384"}
        for port, prefix in (("server", ""), ("peer", "peer-")):
            self.write(port, LEAF, CA.certificate)
            files = {"cert-file": ".pem", "key-file": ".key", "trusted-ca-file": "-ca.pem"}
            settings |= {prefix + name: str(directory / f"{port}{end}") for name, end in files.items()}
        self.config = node.resolve(settings, str(directory))
        self.watch = tls_watch.TlsWatch.for_raft(self.config)

    def write(self, port, pair, ca):
        for end, content in ((".pem", pair.certificate), (".key", pair.key), ("-ca.pem", ca)):
            (self.directory / f"{port}{end}").write_bytes(content)

    def state(self):
        """The days left by file name, and the files that fail."""
        self.watch.check()
        loaded = loaded_files.read(str(self.directory))
        own = {Path(one.path).name: one for one in loaded if Path(one.path).parent == self.directory}
        days = {name: round((one.ends - NOW) / DAY) for name, one in own.items() if one.ends}
        return days, [name for name, one in own.items() if one.error]


@pytest.fixture
def member(tmp_path, monkeypatch):
    monkeypatch.setattr(tls_watch, "CHECK_SECONDS", 0)
    return Member(tmp_path)


@pytest.mark.parametrize("port", ["server", "peer"])
def test_a_failed_reload_keeps_the_dates_of_what_is_loaded(member, port):
    before, _ = member.state()
    assert before == {"server.pem": 300, "server-ca.pem": 900, "peer.pem": 300, "peer-ca.pem": 900}
    renewed = issuing.renew(CA, LEAF.certificate, now=NOW, days=600)
    member.write(port, Pair(renewed.certificate, LEAF.key), CA.certificate)
    assert member.state() == (before, [f"{port}.key"])
    metrics = dict(SetupFacts(member.config).read(loaded_files.read(member.config.run_dir)))
    found = problems(Survey(1, [seen(1, metrics=metrics)]))
    assert [one for one in found if f"reload has failed: key {member.directory}/{port}.key" in one.what]
    member.write(port, renewed, b"")
    assert member.state() == (before, [f"{port}-ca.pem"])
    member.write(port, renewed, CA.certificate)
    assert member.state() == (before | {f"{port}.pem": 600}, [])


def test_an_intermediate_counts_and_a_stranger_in_the_file_does_not(member):
    root = trustme.CA()
    middle = root.create_child_ca()
    leaf = issuing.issue(Pair(middle.cert_pem.bytes(), middle.private_key_pem.bytes()), "n1", ["a"], now=NOW)
    short = ending(middle.cert_pem.bytes(), root.private_key_pem.bytes(), 9)
    chain = reading.certificates(leaf.certificate)[0].pem + ENDED.certificate + short
    member.write("peer", Pair(chain, leaf.key), root.cert_pem.bytes())
    assert member.state()[0]["peer.pem"] == 9


@pytest.mark.parametrize(
    ("bundle", "for_peers", "for_clients"),
    [
        (CA.certificate + ENDING.certificate, 900, 5),
        (ENDED.certificate + CA.certificate, 900, 900),
        (ending(CA.certificate, CA.key, 3) + CA.certificate, 900, 900),
        (ENDING.certificate + ending(CA.certificate, CA.key, -2), -2, -2),
        (ENDED.certificate, -5, -5),
    ],
    ids=["another ends", "another has ended", "issued again", "its own has ended", "all have ended"],
)
def test_the_cas_that_count(member, bundle, for_peers, for_clients):
    for port in ("peer", "server"):
        member.write(port, LEAF, bundle)
    days, _ = member.state()
    assert (days["peer-ca.pem"], days["server-ca.pem"]) == (for_peers, for_clients)


def test_settings_that_differ_are_named_without_their_secrets(tmp_path):
    def differing(*changes):
        facts = [dict(SetupFacts(node.resolve(one, str(tmp_path))).read([])) for one in changes]
        members = [seen(id, metrics=metrics) for id, metrics in enumerate([*facts, {}], 1)]  # the last is older
        return [one.what.removeprefix("The setting ") for one in problems(Survey(1, members))]

    def jwt(file, secret):
        (tmp_path / file).write_text(secret * 32)
        return {"auth-token": f"jwt,sign-method=HS256,priv-key={tmp_path / file}"}

    assert differing({"name": "a", "cache-bytes": "9999999"}, {"quota-backend-bytes": "0"}) == []
    assert differing(jwt("a", "x"), jwt("b", "x")) == []
    assert differing({"max-txn-ops": "9"}, {}) == ["max-txn-ops differs between the members: 9 on n1; 128 on n2."]
    assert differing(jwt("a", "x"), jwt("b", "y")) == [
        "auth-token differs between the members: one value on n1; another on n2."
    ]
