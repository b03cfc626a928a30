"""`kvorum cert`: creates CAs, issues and renews certificates, and edits the files of trusted CAs.

A pair is FILE.pem and FILE.key. A renewal keeps the key, so it replaces one file in one step, and a running node never
sees a pair that does not match. New pairs are written key first, and never replace a file. Commands that
change existing files lock their directories, so that two runs neither mix their pairs nor undo each other's change.
"""

from __future__ import annotations

import argparse
import contextlib
import glob
import os
import pwd
import secrets
import sys
import time
from collections.abc import Iterator

from cluster.certificates import files, issuing, reading
from cluster.certificates.issuing import Pair
from cluster.certificates.reading import Certificate, CertificateError
from cluster.cli import cert_secret, directory_locks
from cluster.config import secret_paths
from cluster.runtime.exits import Exit
from cluster.startup import service
from kvorum._shared.bounded_read import read_at_most
from kvorum._shared.cli import interruption
from kvorum._shared.printable import printable

FILE_BYTES_MAX = 16 << 20
_EXTENSIONS = (".pem", ".crt", ".cer")


def main(given: argparse.Namespace) -> int:
    """Run the subcommand `given.act`. Returns the exit code."""
    actions = {"create-ca": _create_ca, "issue": _issue, "renew": _renew, "show": _show}
    actions |= {"secret": cert_secret.create, "renew-secret": cert_secret.renew}
    try:
        with directory_locks.held(_changed_files(given)):
            (actions | {"trust": _trust, "distrust": _distrust})[given.act](given)
    except BrokenPipeError:
        raise
    except CertificateError as error:
        print(f"kvorum: {error}", file=sys.stderr)
        return Exit.USAGE
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        print(f"kvorum: {where}{error.strerror}", file=sys.stderr)
        return Exit.USAGE
    return 0


def _changed_files(given: argparse.Namespace) -> list[str]:
    """The certificate files that the subcommand may replace."""
    if given.act == "renew":
        return [_certificate_path(file) for file in given.file]
    return [_certificate_path(given.bundle)] if given.act in ("trust", "distrust") else []


def _create_ca(given: argparse.Namespace) -> None:
    stem = _stem(given.file)
    name = f"kvorum {os.path.basename(stem)[:12]} {secrets.token_hex(4)}" if given.name is None else given.name
    _create(stem, issuing.make_ca(name, time.time(), given.days), None)


def _issue(given: argparse.Namespace) -> None:
    stem = _stem(given.file)
    hosts = [host for text in given.host for host in text.split(",")]
    name = os.path.basename(stem) if given.name is None else given.name
    pair = issuing.issue(_ca(given), name, hosts, now=time.time(), days=given.days)
    _create(stem, pair, _owner(given.owner, stem))
    _note_early_end(pair.certificate, given.days)


def _create(stem: str, pair: Pair, owner: tuple[int, int] | None) -> None:
    certificate = f"{stem}.pem"
    key = f"{stem}.key"
    for path in (certificate, key):
        if os.path.lexists(path):
            raise CertificateError(f"{path} exists, and is never overwritten: give another name, or remove it first")
    os.makedirs(os.path.dirname(stem) or ".", mode=0o700, exist_ok=True)
    with interruption.postponed():
        files.write(key, pair.key, 0o600, replace=False, owner=owner)
        try:
            files.write(certificate, pair.certificate, 0o644, replace=False)
        except OSError:
            os.unlink(key)
            raise
    print(f"{certificate} is valid until {_date(reading.ends(pair.certificate))}; {key} is secret")


def _renew(given: argparse.Namespace) -> None:
    """Renew the given certificates, or with --if-due those that are due. Only --new-key replaces their keys.

    All files are checked before the first is written.
    """
    ca = _ca(given)
    now = time.time()
    renewed: list[tuple[str, bytes, bytes]] = []
    for path in dict.fromkeys(map(_certificate_path, given.file)):
        chain = _read(path)
        key = _key_path(path)
        with _naming_file(path):
            old = reading.certificates(chain)[0]
            if old.is_ca and old.subject == old.issuer:
                raise CertificateError("it is a CA; a CA is replaced by a rotation")
            is_same_ca = issuing.signers(ca)[0].signed(old)
            if not is_same_ca and not given.new_ca:
                raise CertificateError(
                    f"another CA has signed it ({_shown(old.issuer)}). To change its CA, make all members and clients "
                    "trust the new one, and then add --new-ca"
                )
            if given.if_due and is_same_ca and not reading.renewal_due(chain, now):
                print(f"{path} is not due: it is valid until {_date(old.ends)}")
            elif given.new_key:
                pair = issuing.renew(ca, chain, now=now, days=given.days)
                renewed.append((path, pair.certificate, pair.key))
            elif os.access(key, os.R_OK) and not _belongs(old, key):
                raise CertificateError(f"{key} is not its key; --new-key replaces both files")
            else:
                others = _without_certificates(chain)  # such as its key
                renewed.append((path, issuing.extend(ca, chain, now=now, days=given.days) + others, b""))
    for path, certificate, new_key in renewed:
        with interruption.postponed():
            if new_key:
                files.write(_key_path(path), new_key, 0o600, owner=_owner(None, path))
            files.write(path, certificate, 0o644)
        print(f"{path} is renewed until {_date(reading.ends(certificate))}")
        _note_early_end(certificate, given.days)


def _without_certificates(pem: bytes) -> bytes:
    return b"".join(block[0] + b"\n" for block in reading.BLOCK.finditer(pem) if block[1] != b"CERTIFICATE")


def _belongs(certificate: Certificate, key: str) -> bool:
    with _naming_file(key):
        return certificate.has_key(reading.private_key(_read(key)))


def _note_early_end(certificate: bytes, days: int) -> None:
    """Warn if the CA's expiry has made the certificate valid for fewer than the requested `days`."""
    if reading.ends(certificate) < time.time() + (days - 1) * issuing.DAY:
        print(f"kvorum: the certificate ends with its CA, in less than {days} days: rotate the CA", file=sys.stderr)


def _show(given: argparse.Namespace) -> None:
    now = time.time()
    for path in map(_certificate_path, given.file):
        for certificate in _certificates(path):
            print(f"{path}: {_shown(certificate.subject)}")
            print(f"  issuer   {_shown(certificate.issuer)}")
            print(f"  use      {', '.join(_usages(certificate)) or 'not for TLS'}")
            if certificate.hosts:
                print(f"  hosts    {_shown(', '.join(certificate.hosts))}")
            print(
                f"  valid    {_date(certificate.starts)} to {_date(certificate.ends)} ({_validity(certificate, now)})"
            )
            print(f"  SHA-256  {certificate.fingerprint}")


def _usages(certificate: Certificate) -> list[str]:
    if certificate.is_ca:
        return ["CA"]
    usages = []
    if certificate.serves:
        usages.append("server")
    if certificate.connects:
        usages.append("client")
    return usages


def _validity(certificate: Certificate, now: float) -> str:
    if certificate.ends < now:
        return "expired"
    if certificate.starts > now:
        return "not valid yet"
    return f"{(certificate.ends - now) / issuing.DAY:.0f} days left"


def _trust(given: argparse.Namespace) -> None:
    path = _certificate_path(given.bundle)
    added = _certificates(_certificate_path(given.ca))
    if leaf := next((one for one in added if not one.is_ca), None):
        raise CertificateError(f"{given.ca}: {_shown(leaf.subject)} is not a CA")
    present = _certificates(path)
    if leaf := next((one for one in present if not one.is_ca and one.subject != one.issuer), None):
        raise CertificateError(f"{path} is not a file of CAs: it has the certificate of {_shown(leaf.subject)}")
    _write_bundle(path, [*present, *added])


def _distrust(given: argparse.Namespace) -> None:
    """Remove a CA from a file of trusted CAs.

    Raises CertificateError if the file would be empty or, without --force, if a certificate in its directory still
    depends on that CA.
    """
    path = _certificate_path(given.bundle)
    removed = _certificates(_certificate_path(given.ca))
    before = _certificates(path)
    kept = [one for one in before if one not in removed]
    if not kept:
        raise CertificateError(f"{path} would be empty: trust the new CA first")
    if not given.force:
        for neighbour, chain in _chains_beside(path):
            if reading.path(chain, before)[-1] in before and reading.path(chain, kept)[-1] not in kept:
                raise CertificateError(f"{neighbour} still depends on this CA: renew it first, or add --force")
    _write_bundle(path, kept)


def _chains_beside(bundle: str) -> Iterator[tuple[str, list[Certificate]]]:
    """Yield the path and chain of each member's or client's certificate in the directory of the CA file `bundle`."""
    directory = glob.escape(os.path.dirname(bundle))
    for path in sorted(path for end in _EXTENSIONS for path in glob.glob(os.path.join(directory, f"*{end}"))):
        with contextlib.suppress(CertificateError):  # a key, for example
            chain = _certificates(path)
            if not chain[0].is_ca or chain[0].hosts:
                yield path, chain


def _write_bundle(path: str, trusted: list[Certificate]) -> None:
    trusted = list(dict.fromkeys(trusted))
    if trusted != _certificates(path):
        files.write(path, b"".join(one.pem for one in trusted) + _without_certificates(_read(path)), 0o644)
    print(f"{path} trusts {'; '.join(_shown(one.subject) for one in trusted)}")


def _ca(given: argparse.Namespace) -> Pair:
    certificate = _certificate_path(given.ca)
    if given.ca_key:
        secret_paths.check_path("--ca-key", given.ca_key)
    key = given.ca_key or _key_path(certificate)
    # This only checks the file, so that an error names it alone.
    _certificates(certificate)
    ca = Pair(_read(certificate), _read(key))
    with _naming_file(f"{certificate} with {key}"):
        issuing.signers(ca)
    return ca


def _owner(name: str | None, path: str) -> tuple[int, int] | None:
    try:
        user = pwd.getpwnam(name) if name else service.reader_of(path)
    except KeyError:
        raise CertificateError(f"--owner {name!r}: there is no such user") from None
    return (user.pw_uid, user.pw_gid) if user else None


def _stem(path: str) -> str:
    if not os.path.basename(path) or (os.path.isdir(path) and not os.path.exists(f"{path}.pem")):
        raise CertificateError(f"{path!r} is not the name of a file")
    return os.path.splitext(path)[0] if path.lower().endswith(_EXTENSIONS) else path


def _certificate_path(given: str) -> str:
    """The path of the certificate file that `given` names, with or without its extension."""
    return next(filter(os.path.isfile, (given + end for end in ("", *_EXTENSIONS))), given)


def _key_path(certificate: str) -> str:
    """The path of a certificate's private key: FILE.key, or cfssl's FILE-key.pem if only that exists."""
    stem = _stem(certificate)
    return next(filter(os.path.exists, (f"{stem}.key", f"{stem}-key.pem")), f"{stem}.key")


def _certificates(path: str) -> list[Certificate]:
    with _naming_file(path):
        return reading.certificates(_read(path))


def _read(path: str) -> bytes:
    with open(path, "rb") as file:
        content = read_at_most(file, FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise OSError(0, f"it is larger than {FILE_BYTES_MAX >> 20} MiB", path)
    return content


@contextlib.contextmanager
def _naming_file(path: str) -> Iterator[None]:
    """Prefix `path` to the message of a CertificateError that the block raises."""
    try:
        yield
    except CertificateError as error:
        raise CertificateError(f"{path}: {error}") from error


def _shown(text: str) -> str:
    return printable(text.encode())


def _date(seconds: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(seconds))
