"""`kvorum node --check`: finds what a start would refuse, and certificates that other machines would refuse.

It calls the code that a start uses, but takes no lock, opens no port of the node and changes none of its files, so it
can run beside the node. Root does the checks with the rights of the node's user. It does not contact other members. Of
the WAL and the store, it reads only the formats. If a start would import etcd's data, it rehearses that, also beside a
running etcd.
"""

from __future__ import annotations

import contextlib
import errno
import importlib
import json
import os
import pwd
import resource
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from cluster.apply.auth.jwt_tokens import JwtTokens
from cluster.certificates import reading
from cluster.certificates.reading import CertificateError
from cluster.config import exposure, listeners, root_password, secret_paths, tokens
from cluster.config.node import NodeConfig
from cluster.config.peer_tls import PeerTls
from cluster.config.settings import ConfigError
from cluster.config.tls import Tls
from cluster.datadir import data_dir, files
from cluster.datadir.data_dir import UnusableDataDir
from cluster.datadir.decision import Action, decide
from cluster.datadir.observation import Etcd, observe_node
from cluster.datadir.restore import rehearsal, space
from cluster.datadir.unusable import cannot_use
from cluster.gateway import json_access
from cluster.ipc.client_keys import ClientKeys
from cluster.runtime import log
from cluster.runtime.exits import Exit, errno_of
from cluster.startup import certificates, data_formats, service, setting_warnings
from kvorum._shared import host_port
from kvorum._shared.backup.store import is_bucket
from kvorum._shared.filesystem import exists
from native.edge import Edge, TlsError
from native.tls_socket import own_refusal
from storage.engine.rocks import NotOurStore
from storage.migrations.driver import CannotMigrate


def main(config: NodeConfig, file: str, notes: Sequence[str]) -> int:
    """Print all findings. `file` is the configuration file, or "". Returns 0, or USAGE if there is an error."""
    config = exposure.restrict(config)
    check = _Check(config)
    check.warnings += [*notes, *setting_warnings.find(config)]
    if refusal := exposure.refusal(config):
        check.fail(refusal)
    check.addresses()
    user = _user(config, file)
    for module in ("jwt", "encodings.idna", "ssl"):  # the user may have no access to this installation
        importlib.import_module(module)
    with _rights_of(user):
        if service.is_within(file, service.SETTINGS) and not os.access(file, os.R_OK, effective_ids=True):
            check.errors.append(_Error(f"{file}: Permission denied", is_denied=True))
        check.directories()
        check.backup()
        check.space()
        check.tls()
        check.keys()
    for warning in dict.fromkeys(check.warnings):
        print(f"kvorum: warning: {warning}", file=sys.stderr)
    for error in dict.fromkeys(check.errors):
        who = f" (for the node's user, {user.pw_name})" if user and error.is_denied else ""
        print(f"kvorum: {error.text}{who}", file=sys.stderr)
    if check.rehearsed and check.rehearsed.summary:
        print(check.rehearsed.verdict(is_blocked=bool(check.errors)))
    if check.errors:
        return Exit.USAGE
    print(f"the configuration of {config.name} is valid")
    return 0


class _Error(NamedTuple):
    text: str
    is_denied: bool = False
    """Whether the cause is a missing permission. The message then names the user as which the check ran."""


class _Check:
    """Collects errors and warnings about a configuration. Each public method but `fail` checks one topic."""

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self.errors: list[_Error] = []
        self.warnings: list[str] = []
        self.rehearsed: rehearsal.Findings | None = None

    def fail(self, text: str, cause: Exception | None = None) -> None:
        self.errors.append(_Error(text, is_denied=errno_of(cause) == errno.EACCES))

    def addresses(self) -> None:
        """Check that the node can bind its listen addresses.

        A port that is in use is only a warning: the node may be about to replace the process that uses it. The
        ports of an etcd that runs on the data directory get no warning.
        """
        config = self._config
        settings = {
            "listen-peer-urls": config.listen_peers,
            "listen-client-urls": config.listen_client,
            "listen-client-http-urls": config.listen_http,
            "listen-native-url": (config.listen_native,),
            "listen-watch-url": (config.listen_watch,),
            "listen-broadcast-url": (config.listen_broadcast,),
            "listen-metrics-urls": config.listen_metrics,
        }
        replaced = None if _is_running(config) else rehearsal.sockets_of_etcd(config)
        used = set() if replaced is None else _listening_ports(but=replaced)
        for setting, url in ((setting, url) for setting, urls in settings.items() for url in urls):
            problem = f"cannot listen on {url} (--{setting})"
            if path := listeners.path(url):
                if not service.is_within(path, service.RUNTIME) and not os.path.isdir(os.path.dirname(path) or "."):
                    self.fail(f"{problem}: its directory does not exist")
                continue
            try:
                # Port 0 tests only the address, and leaves the real port to a node that may be running.
                listeners.bound(f"{url.rpartition(':')[0]}:0").close()
            except OSError as error:
                self.fail(f"{problem}: {error.strerror}", error)
            port = listeners.host_and_port(url)[1]
            if port in used and setting not in config.movable_ports:  # a movable port may be any free one
                self.warnings.append(f"another process listens on port {port} (--{setting})")

    def directories(self) -> None:
        """Check that the node can write its directories and log files, and can use its existing data."""
        config = self._config
        created = {"data-dir": config.data_dir, "wal-dir": config.wal_dir}
        errors = [self._writable(setting, path, is_directory=True) for setting, path in created.items()]
        if config.audit_log:
            errors.append(self._writable("audit-log", config.audit_log))
        for output in (output for output in config.log_outputs if output not in log.STANDARD):
            if config.log_rotation is None:
                errors.append(self._writable("log-outputs", output))
            elif problem := self._writable("log-outputs", output, makes_parents=True):
                self.warnings.append(f"{problem.text}; the log goes to stderr")
        self.errors += filter(None, errors)
        if _is_left_to_systemd(config.data_dir):
            return
        if _is_import_due(config):
            self._import()
        elif not errors[0]:  # which is about the data directory
            try:
                data_dir.inspect(config)
            except UnusableDataDir as unusable:
                self.fail(str(unusable), unusable)
            else:
                self._formats()

    def _import(self) -> None:
        """Check that a start could import etcd's data."""
        try:
            findings = rehearsal.rehearse(self._config)
        except OSError as error:
            self.fail(str(cannot_use(error.filename or self._config.data_dir, error)), error)
            return
        for obstacle in findings.errors:
            self.fail(str(obstacle), obstacle)
        self.warnings += findings.warnings
        self.rehearsed = findings

    def _formats(self) -> None:
        """Check that this release can read or migrate the formats of the member's WAL and store, if it has data."""
        if not files.has_member(self._config.data_dir):
            return
        _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # as the start does: all tables are opened
        try:
            if store_error := data_formats.verify(self._config, read_only=True):
                self.warnings.append(f"the store's format was not checked: {store_error}")
        except (CannotMigrate, ConfigError, NotOurStore) as refusal:
            self.fail(str(refusal))
        except OSError as error:
            self.fail(f"cannot read the formats of {self._config.data_dir}: {error}", error)

    def backup(self) -> None:
        """Check that the initial backup and its key are readable, if a start would restore it.

        A bucket is not contacted.
        """
        config = self._config
        if decide(observe_node(config), config).action is not Action.RESTORE:
            return
        paths = {"initial-backup": config.initial_backup, "initial-backup-key-file": config.initial_backup_key_file}
        if config.initial_backup_key_file:
            secret_paths.check_path("--initial-backup-key-file", config.initial_backup_key_file)
        for setting, path in paths.items():
            try:
                if path and not is_bucket(path):
                    os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
            except OSError as error:
                self.fail(f"cannot read {path} (--{setting}): {error.strerror}", error)

    def space(self) -> None:
        """Warn if the disk lacks the space for the restore of --initial-backup that a start would do. That is no error,
        because the member may find its cluster running."""
        config = self._config
        if decide(observe_node(config), config).action is Action.RESTORE and os.path.isfile(config.initial_backup):
            shortage = space.forecast(config, Path(config.initial_backup))
            if shortage:
                self.warnings.append(f"cannot restore {config.initial_backup}: {shortage}")

    def _writable(
        self, setting: str, path: str, *, is_directory: bool = False, makes_parents: bool = False
    ) -> _Error | None:
        """Why the node cannot write or create `path`, the value of `setting`; None if it can.

        A file needs an existing directory, unless the node creates that first, as `makes_parents` says it does.
        """
        if _is_left_to_systemd(path):
            return None
        path = os.path.abspath(path)
        nearest = next(str(one) for one in (Path(path), *Path(path).parents) if os.path.lexists(one))
        problem = f"cannot write {path} (--{setting})"
        # `nearest` is the path or its closest existing ancestor. It must be a directory, unless it is the file itself.
        if os.path.isdir(nearest) != (is_directory or nearest != path):
            return _Error(f"{problem}: {nearest} is {'a' if os.path.isdir(nearest) else 'not a'} directory")
        if not os.access(nearest, os.W_OK | (os.X_OK if os.path.isdir(nearest) else 0), effective_ids=True):
            return _Error(f"{problem}: Permission denied at {nearest}", is_denied=True)
        parent = os.path.dirname(path)
        # The audit log's directory also comes into being if the data directory is in it, which the node creates first.
        is_made_first = makes_parents or (setting == "audit-log" and service.is_within(self._config.data_dir, parent))
        if not is_directory and nearest not in (path, parent) and not is_made_first:
            return _Error(f"{problem}: its directory does not exist")
        return None

    def tls(self) -> None:
        """Check the TLS files of the client port, of the peer port and of outgoing peer connections.

        Each set of files must load, and a server's certificate should name this member's addresses. If the peer files
        have no error, their certificates are then verified as another member would verify them. Peer certificates
        are `unchecked` with --peer-auto-tls, and then neither their names nor their chains are verified here.
        """
        config = self._config
        peers = self._config.peer_tls
        if config.tls and self._loads(config.tls):
            chain = Path(config.tls.certificate).read_bytes()
            for host in _hosts(config.advertise_client_urls):
                if not _covers(chain, host):
                    self.warnings.append(f"{config.tls.certificate} is not valid for {host}, which clients are told")
            if refusal := json_access.refusal(config):
                self.warnings.append(refusal)
        errors_before = len(self.errors)
        if peers.certificate and self._loads(peers) and not peers.unchecked:
            own = [url for member in config.members if member.id == config.member_id for url in member.peer_urls]
            hosts = _hosts([*config.initial_peer_urls_text.split(","), *own, *config.listen_peers])
            chain = Path(peers.certificate).read_bytes()
            if hosts and not any(_covers(chain, host) for host in hosts):
                self.fail(f"{peers.certificate} is not valid for {' or '.join(hosts)}, this member's address")
        outgoing = peers._replace(certificate=peers.client_certificate, key=peers.client_key)
        if outgoing.certificate and outgoing != peers:
            self._loads(outgoing)
        if peers.unchecked or len(self.errors) > errors_before:
            return
        if any(map(listeners.encrypted, config.listen_peers)):
            self._verify(peers, as_server=True)
        if outgoing.certificate and peers.ca:
            self._verify(outgoing, as_server=False)

    def _verify(self, tls: PeerTls, *, as_server: bool) -> None:
        """Warn if a peer with the same TLS settings would refuse this member's server or client certificate.

        It is only a warning, because the other members may have other settings.
        """
        crl = tls.crl if os.path.exists(tls.crl) else ""  # a missing one has its own warning
        paths = {"certificate": tls.certificate, "key": tls.key, "ca": tls.ca, "crl": crl}
        if reason := own_refusal(paths | {"hosts": tls.hosts, "name": tls.name}, as_server=as_server):
            self.warnings.append(f"members with these TLS settings would refuse {tls.certificate}: {reason}")

    def _loads(self, tls: Tls | PeerTls) -> bool:
        """Load one set of TLS files, check its dates, chain and uses, and record the faults.

        Returns whether the caller should go on to check the certificate's host names. It is False if the files cannot
        be loaded or parsed, and for a certificate that the node generates itself.
        """
        if tls.make_years and not (os.path.exists(tls.certificate) and os.path.exists(tls.key)):
            return False  # a start generates them
        if tls.crl and not os.path.exists(tls.crl):
            self.warnings.append(f"the CRL {tls.crl} does not exist; until it does, every certificate is refused")
        try:
            with contextlib.closing(Edge([])) as front:
                certificates.load(front, tls)
        except TlsError as error:
            self.errors.append(_Error(f"TLS: {error}", is_denied=error.has_errno(errno.EACCES)))
            return False
        try:
            self._examine(tls)
        except CertificateError as error:  # OpenSSL, which the node uses, is more lenient
            self.warnings.append(f"the dates and names of {tls.certificate} and its CA were not checked: {error}")
            return False
        return not tls.make_years

    def _examine(self, tls: Tls | PeerTls) -> None:
        """Check the certificate's dates, its chain to a trusted CA, and that it allows the required uses."""
        now = time.time()
        chain = reading.certificates(Path(tls.certificate).read_bytes())
        trusted = reading.certificates(Path(tls.ca).read_bytes()) if tls.ca else []
        path = reading.path(chain, trusted, now)
        is_for_peers = isinstance(tls, PeerTls)
        is_unchecked = isinstance(tls, PeerTls) and tls.unchecked
        if not tls.make_years and not is_unchecked:  # a start renews the certificates that the node makes
            for certificate in path:
                what = f"{tls.certificate if certificate in chain else tls.ca}: the certificate {certificate.subject!r}"
                if certificate.ends < now:
                    ended = time.strftime("%F %T UTC", time.gmtime(certificate.ends))
                    self.fail(f"{what} expired on {ended}")
                elif certificate.starts > now:
                    self.fail(f"{what} is not valid yet; check this machine's clock")
        if trusted and all(one.ends < now for one in trusted):
            self.fail(f"{tls.ca}: every CA in it has expired")
        if is_for_peers and trusted and path[-1] not in trusted:
            self.fail(f"{tls.certificate} is not signed by a CA in {tls.ca}, so the members would refuse it")
        config = self._config
        is_served = tls.certificate == config.peer_tls.certificate and any(
            map(listeners.encrypted, config.listen_peers)
        )
        if (is_served or not is_for_peers) and not chain[0].serves:
            self.fail(f"{tls.certificate} is not valid for server use")
        if is_for_peers and tls.certificate == config.peer_tls.client_certificate and trusted and not chain[0].connects:
            self.fail(f"{tls.certificate} is not valid for client use, which a member needs to connect")

    def keys(self) -> None:
        """Check that the configured CURVE keys, JWT keys and root password file are usable."""
        config = self._config
        if config.curve and not config.curve.is_node_key:
            try:
                own = ClientKeys(config.curve).own
                if own.failure:  # of the next key in a rotation
                    self.errors.append(_Error(own.failure, is_denied=own.failure_errno == errno.EACCES))
            except OSError as error:
                self.fail(str(error), error)
        if jwt := tokens.parse(config.auth_token):
            try:
                JwtTokens(jwt)
            except (OSError, ValueError) as unusable:
                self.fail(f"--auth-token: {unusable}", unusable)
        if config.root_password_file:
            try:
                root_password.read(config.root_password_file)
            except ConfigError as unusable:
                self.fail(str(unusable), unusable)


def _is_import_due(config: NodeConfig) -> bool:
    """Whether a start would import etcd's database, or would refuse a directory without a member in which this user
    cannot read that database."""
    seen = observe_node(config)
    if seen.etcd is not Etcd.DATABASE:
        return False
    is_readable = os.access(Path(config.data_dir, files.ETCD_DATABASE), os.R_OK, effective_ids=True)
    return decide(seen, config).action is Action.IMPORT or (seen.identity is None and not is_readable)


def _hosts(urls: Sequence[str]) -> list[str]:
    """The hosts of the URLs with TLS."""
    secured = [url for url in map(str.strip, urls) if url.startswith(("https://", "tls://"))]
    hosts = (host_port.split(url).host for url in secured)
    return [host for host in dict.fromkeys(hosts) if host not in ("", "0.0.0.0", "::", listeners.WILDCARD)]


def _covers(chain: bytes, host: str) -> bool:
    try:
        return reading.covers(chain, host)
    except CertificateError:  # no certificate can name it
        return False


def _user(config: NodeConfig, file: str) -> pwd.struct_passwd | None:
    """The account that runs the node, if this process is root and the node is not; otherwise None."""
    if os.geteuid():
        return None
    with contextlib.suppress(OSError, KeyError):
        if owner := os.stat(config.data_dir).st_uid:
            return pwd.getpwuid(owner)
    return service.reader_of(config.data_dir) or (service.reader_of(file) if file else None)


@contextlib.contextmanager
def _rights_of(user: pwd.struct_passwd | None) -> Iterator[None]:
    if user is None:
        yield
        return
    group = os.getegid()
    groups = os.getgroups()
    os.initgroups(user.pw_name, user.pw_gid)
    os.setegid(user.pw_gid)
    os.seteuid(user.pw_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)
        os.setgroups(groups)


def _is_left_to_systemd(path: str) -> bool:
    """Whether `path` is in the systemd unit's state directory, and systemd has yet to create that directory or to give
    it to the node's user. Permissions cannot be checked there yet."""
    if not service.is_within(path, service.STATE):
        return False
    return not os.path.exists(service.STATE) or os.stat(service.STATE).st_uid == 0 != os.geteuid()


def _is_running(config: NodeConfig) -> bool:
    try:
        return os.path.exists(f"/proc/{json.loads(Path(config.data_dir, 'pids.json').read_bytes())['supervisor']}")
    except OSError, ValueError, KeyError, TypeError:
        return False


def _listening_ports(but: set[str]) -> set[int]:
    """The TCP ports on which any socket listens, apart from those with the inode numbers `but`. In /proc, the state 0A
    is LISTEN."""
    tables = [path for path in (Path("/proc/net/tcp"), Path("/proc/net/tcp6")) if exists(path)]
    rows = (line.split() for table in tables for line in table.read_text().splitlines()[1:])
    return {int(row[1].rpartition(":")[2], 16) for row in rows if row[3] == "0A" and row[9] not in but}
