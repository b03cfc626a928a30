"""`kvorum cert`, and the library below it. OpenSSL judges the results."""

import os
import subprocess
import time
from pathlib import Path

import pytest

from cluster.certificates import issuing, reading
from cluster.certificates.issuing import DAY
from cluster.certificates.reading import CertificateError
from cluster.cli.main import _parser
from tests.native.tls_chains import GUIDE, situations
from tests.timing import HANG_SECONDS

PARSER = _parser()


def cert(line):
    arguments = vars(PARSER.parse_args(["cert", *line.split()]))
    return arguments.pop("run")(arguments)


def openssl(line):
    return subprocess.run(["openssl", *line.split()], capture_output=True, timeout=HANG_SECONDS).returncode == 0


def first(path):
    return reading.certificates(Path(path).read_bytes())[0]


def everything():
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


@pytest.fixture(autouse=True)
def issued(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "fsync", lambda fd: None)
    assert cert("create-ca ca/old") == cert("create-ca ca/new") == 0
    assert cert("issue peer --ca ca/old --name n1 --host 10.0.0.1,N1.Example. --host [fd00::0:1] --days 30") == 0


@pytest.mark.integration
def test_members_and_clients_get_what_they_need(capsys):
    assert cert("issue ada.pem --ca ca/old.pem") == 0
    verify = "verify -x509_strict -CAfile ca/old.pem"
    for host in ("-verify_ip 10.0.0.1", "-verify_ip fd00::1", "-verify_hostname n1.example"):
        assert openssl(f"{verify} -purpose sslserver {host} peer.pem")
    assert openssl(f"{verify} -purpose sslclient -attime {int(time.time()) - 14 * 3600} peer.pem ada.pem")
    assert not openssl(f"{verify} -purpose sslserver ada.pem")
    assert [os.stat(path).st_mode & 0o777 for path in ("ca", "ada.key", "ada.pem")] == [0o700, 0o600, 0o644]
    assert cert("show peer ada") == 0
    shown = capsys.readouterr().out
    assert all(text in shown for text in ("CN=ada", "10.0.0.1, n1.example, fd00::1", "30 days left"))


def test_a_renewal_keeps_the_names_the_key_the_owner_and_a_link():
    before, key = first("peer.pem"), Path("peer.key").read_bytes()
    os.rename("peer.pem", "real")
    os.symlink("real", "peer.pem")
    owner = os.geteuid() or 4711
    os.chown("real", owner, -1)
    os.chmod("real", 0o640)
    assert cert("renew peer --ca ca/old --if-due") == 0
    assert first("real") == before
    assert cert("renew peer --ca ca/old") == 0
    after = first("real")
    assert (after.subject, after.hosts, after.ends > before.ends) == (before.subject, before.hosts, True)
    assert reading.key_matches(after.pem, key)
    assert (os.stat("real").st_uid, os.stat("real").st_mode & 0o777) == (owner, 0o640)
    assert cert("renew peer --ca ca/old --new-key") == 0
    assert not reading.key_matches(first("real").pem, key)
    assert reading.key_matches(first("real").pem, Path("peer.key").read_bytes())


@pytest.mark.integration
def test_a_rotation_works_only_in_its_order():
    Path("trusted.pem").write_bytes(Path("ca/old.pem").read_bytes().replace(b"\n", b"\r\n").strip())
    assert cert("distrust trusted.pem ca/old") == 64
    assert cert("trust trusted.pem ca/new") == cert("trust trusted.pem ca/new") == 0
    assert len(reading.certificates(Path("trusted.pem").read_bytes())) == 2
    assert cert("distrust trusted.pem ca/old") == 64
    assert cert("renew peer --ca ca/new --new-ca") == cert("distrust trusted.pem ca/old") == 0
    assert Path("trusted.pem").read_bytes() == Path("ca/new.pem").read_bytes()
    assert openssl("verify -CAfile trusted.pem peer.pem")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("create-ca ca/old", "never overwritten"),
        ("issue peer --ca ca/old", "never overwritten"),
        ("issue x --ca peer", "is not a CA"),
        ("trust peer.pem ca/new", "not a file of CAs"),
        ("issue x --ca ca/old --ca-key ca/new.key", "does not belong"),
        ("issue x --ca ca/missing", "No such file"),
        ("issue x --ca ca/old --host 10.0.0.1:2380", "not a host name"),
        ("issue x --ca ca/old --host 10.0.0.256", "not a host name"),
        ("issue x --ca ca/old --days 0", "1 to 36500"),
        ("issue x --ca ca/old --owner no-such-user", "no such user"),
        (f"issue x --ca ca/old --name {'n' * 65}", "1 to 64 bytes"),
        ("renew peer --ca ca/new", "--new-ca"),
        ("renew peer ca/old --ca ca/old", "rotation"),
        ("show peer.key", "no certificate"),
        ("show /dev/zero", "larger than"),
        ("trust ca/old peer", "is not a CA"),
    ],
)
def test_a_mistake_is_named_and_changes_nothing(line, reason, capsys):
    before = everything()
    assert cert(line) == 64
    assert reason in capsys.readouterr().err
    assert everything() == before


@pytest.mark.integration
@pytest.mark.parametrize("key", ["rsa:1024", "ed25519"])
def test_an_intermediate_ca_of_openssl_with_the_file_names_of_cfssl(key):
    files = "-keyout middle-key.pem -out middle.pem -CA ca/old.pem -CAkey ca/old.key"
    assert openssl(f"req -x509 -newkey {key} -nodes -days 20 -subj /O=x/CN=middle {files}")
    assert cert("issue leaf --ca middle --host a") == 0
    assert openssl("verify -CAfile ca/old.pem -untrusted leaf.pem leaf.pem")
    assert first("leaf.pem").ends == first("middle.pem").ends
    assert reading.anchor(Path("leaf.pem").read_bytes(), first("ca/old.pem").pem) == first("ca/old.pem")


def test_a_chain_has_an_intermediate_that_is_named_like_its_root():
    chain = situations()["intermediate"][GUIDE]
    middle = chain.presented[1]
    ca = issuing.Pair(middle.pem + chain.ca, middle.key_pem())
    made = issuing.issue(ca, "ada", now=time.time()).certificate
    assert [one.pem for one in reading.certificates(made)[1:]] == [middle.pem]


@pytest.mark.parametrize("name", ["one CA", "SHA-1 anchor"])
def test_a_chain_has_no_root(name):
    (root,) = situations()[name][GUIDE].trusted
    made = issuing.issue(issuing.Pair(root.pem, root.key_pem()), "ada", now=time.time()).certificate
    assert len(reading.certificates(made)) == 1


def test_a_certificate_that_is_named_like_its_ca_is_not_replaced_by_a_self_signed_one():
    (leaf,) = situations()["one CA"][GUIDE].presented
    with pytest.raises(CertificateError, match="it was issued by"):
        issuing.extend_self_signed(issuing.Pair(leaf.pem, leaf.key_pem()), now=time.time(), days=1)


@pytest.mark.integration
@pytest.mark.parametrize("flag", ["", "--new-key"])
def test_a_certificate_that_is_named_like_its_ca_is_renewed(flag):
    chain = situations()["one CA"][GUIDE]
    for name, (one,) in (("root", chain.trusted), ("namesake", chain.presented)):
        Path(f"{name}.pem").write_bytes(one.pem)
        Path(f"{name}.key").write_bytes(one.key_pem())
    assert cert(f"renew namesake --ca root {flag}") == 0
    assert first("namesake.pem").subject == first("root.pem").subject
    assert openssl("verify -CAfile root.pem namesake.pem")


def test_dates_names_and_signatures():
    now = 2e9
    ca, namesake = issuing.make_ca("ca", now, 100), issuing.make_ca("ca", now)
    leaf = issuing.issue(ca, "n1", ["*.example.com"], now=now, days=89).certificate
    assert [reading.renewal_due(leaf, now + days * DAY) for days in (58, 60, 90)] == [False, True, True]
    hosts = ("A.example.com", "example.com", "a.b.example.com")
    assert [reading.covers(leaf, host) for host in hosts] == [True, False, False]
    assert reading.anchor(leaf, namesake.certificate) is None
    with pytest.raises(CertificateError, match="expired"):
        issuing.renew(ca, leaf, now=now + 101 * DAY)
