"""What the operator asks for: validates the groups and variables of an inventory (docs/install/deploy.md). Pure.

The options of `make deploy` arrive as variables too, such as kvorum_package for PACKAGE:

    PACKAGE               the release to install
    REMOVE                the members to remove or replace
    ROTATE, RETIRE        make new CAs or a new CURVE key; stop accepting the old ones
    TAKE_OVER             manage a cluster whose secrets directory is lost
    RESTORE, AT, HISTORY  restore a backup; the point of it to restore
    AGAIN                 repeat a restore that is complete
    SURVIVOR              the member that continues alone after a loss of quorum
    FROM_ETCD, FROM_UNIT  move from the etcd with these endpoints and this systemd unit
    UNDO                  go back to that etcd
    PREPARE               restore beside the present data, and replace nothing
    CONFIRM               the cluster's name, in place of typing it when asked
"""

from __future__ import annotations

import difflib
import json
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from cluster.certificates import reading
from cluster.config import etcd_settings
from cluster.config.settings import BY_NAME, ConfigError
from cluster.deploy import empty_variables, settings
from cluster.deploy.codec import as_bytes
from cluster.deploy.facts import HOME
from cluster.deploy.keyring import request_of
from cluster.deploy.settings import Value
from cluster.deploy.steps import Refusal
from kvorum._shared.backup.store import is_bucket
from storage.log.configuration import MEMBERS_MAX

MEMBERS = "kvorum"
"""The inventory's group of the members' hosts."""
MONITORING = "kvorum_monitoring"
"""The inventory's group of the monitoring hosts."""
ETCD = "kvorum_etcd"
"""The inventory's group of etcd's hosts, for a move from etcd."""
PREVIOUS = "previous"
"""The value of the option PACKAGE that means the package before the last change (previous_package.py)."""
PINNED = "@sha256:"
"""The separator in PACKAGE=FILE@sha256:CHECKSUM, which names a package file and the checksum that it must have."""
PEER_CA = "peer-ca"
CLIENTS_CA = "clients-ca"
PROMETHEUS = "prometheus"
"""The name of the monitoring host's client certificate."""

_CERTIFICATES = {
    PEER_CA: ("kvorum_peer_ca", "kvorum_peer_cert", "kvorum_peer_key"),
    CLIENTS_CA: ("kvorum_clients_ca", "kvorum_server_cert", "kvorum_server_key"),
}
OF_RUN = (
    *("kvorum_package", "kvorum_remove", "kvorum_rotate", "kvorum_retire", "kvorum_take_over"),
    *("kvorum_restore", "kvorum_at", "kvorum_history", "kvorum_again", "kvorum_survivor"),
    *("kvorum_from_etcd", "kvorum_from_unit", "kvorum_undo", "kvorum_prepare", "kvorum_confirm"),
)
"""The Ansible variables that `make deploy` sets from its options, such as kvorum_package from PACKAGE. They apply to a
single run, so an inventory must not have them, except for the package."""
OF_CLUSTER = ("kvorum_secrets", "kvorum_users", "kvorum_wait_seconds", "kvorum_certificate_days", *OF_RUN)
OF_HOST = (
    *("kvorum_name", "kvorum_address", "kvorum_certificate_names", "kvorum_settings", "kvorum_host_settings"),
    *("kvorum_daily_backups", "kvorum_backup_agent", *_CERTIFICATES[PEER_CA], *_CERTIFICATES[CLIENTS_CA]),
)
_MANAGED = (
    *("name", *settings.FIRST_START, "force-new-cluster", "force-new-cluster-bump-revision"),
    *("cert-file", "key-file", "trusted-ca-file"),
    *("peer-cert-file", "peer-key-file", "peer-trusted-ca-file", "peer-client-cert-file", "peer-client-key-file"),
    *("native-curve-secret-key", "native-curve-allowed-keys"),
)
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.:@-]{0,252}")
_TRUTH = {"true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False}


@dataclass(frozen=True)
class Package:
    """A release to install: an archive or a Debian package. A host needs at least this `glibc`, and the `programs`.
    `formats` are the newest stored formats that the release reads."""

    path: str
    checksum: str
    version: str
    architecture: str
    glibc: str = ""
    programs: tuple[str, ...] = ()
    formats: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Backup:
    """The backup that the option RESTORE names.

    Attributes:
      location: a bucket's URL, or a file or directory on `host`, or on the controller if `host` is "".
      moment, history: the options AT and HISTORY, which choose a point of an archive.
      environment: the AWS settings for a bucket.
      checksum: the SHA-256 that a snapshot file must have, or "".
    """

    location: str
    host: str = ""
    moment: str = ""
    history: str = ""
    environment: dict[str, str] = field(default_factory=dict, repr=False)
    checksum: str = ""

    @property
    def is_bucket(self) -> bool:
        return is_bucket(self.location)

    def __str__(self) -> str:
        return f"{self.host}:{self.location}" if self.host else self.location


@dataclass(frozen=True)
class Supplied:
    """The operator's own CA bundle, and a certificate with its key."""

    ca: str
    certificate: str
    key: str = field(repr=False)


@dataclass(frozen=True)
class Host:
    """A member's host, as the inventory describes it.

    Attributes:
      alias: its name in the inventory.
      target: what ssh connects to.
      name, address: "" unless the inventory sets them.
      supplied: the operator's own certificates, by CA.
      backup_agent: the variables of the backup agent's unit, or None if the host has no agent.
    """

    alias: str
    target: str = ""
    name: str = ""
    address: str = ""
    certificate_names: tuple[str, ...] = ()
    settings: dict[str, Value] = field(default_factory=dict)
    supplied: dict[str, Supplied] = field(default_factory=dict)
    daily_backups: bool = True
    backup_agent: dict[str, str] | None = field(default=None, repr=False)

    @property
    def archive(self) -> str:
        """Where its backup agent writes, or "" if there is no backup agent."""
        if self.backup_agent is None:
            return ""
        return self.backup_agent.get("BACKUP_ARCHIVE", f"{HOME}/archive").rstrip("/")

    @property
    def names(self) -> tuple[str, ...]:
        """The host names and addresses from which the member's IP address may be resolved, best first."""
        return (self.address,) if self.address else tuple(dict.fromkeys(filter(None, (self.target, self.alias))))


@dataclass(frozen=True)
class Inventory:
    """What a run is to achieve. It is the same in every round of observing and acting; run.py has what changes.

    Attributes:
      hosts: the members, sorted.
      users: the permissions of each, as "KIND PREFIX".
      from_etcd, from_unit, etcd_hosts: etcd's endpoints, its unit, and its hosts that are not among `hosts`.
      prepare: restore a backup beside the present data, but end the run before replacing that data.
      confirm: the cluster's name, as the operator has given it to confirm a recovery, or "".
      path, arguments: the inventory's file, and Ansible's parsed command line, for commands.py.
      goes_back: the package is the one before the last change, and repeating the run must not go forward again.
      is_pinned: the option PACKAGE has a checksum, as in a printed command.
    """

    hosts: tuple[Host, ...]
    package: Package
    secrets: str
    monitoring: tuple[str, ...] = ()
    users: dict[str, tuple[str, ...]] = field(default_factory=dict)
    certificate_days: int = 365
    wait_seconds: int = 120
    remove: tuple[str, ...] = ()
    rotate: tuple[str, ...] = ()
    retire: bool = False
    take_over: bool = False
    restore: Backup | None = None
    again: bool = False
    survivor: str = ""
    path: str = "hosts.yml"
    arguments: dict[str, Any] = field(default_factory=dict, repr=False)
    from_etcd: tuple[str, ...] = ()
    from_unit: str = "etcd.service"
    etcd_hosts: tuple[str, ...] = ()
    undo: bool = False
    prepare: bool = False
    confirm: str = ""
    goes_back: bool = False
    is_pinned: bool = False

    @property
    def buckets(self) -> list[str]:
        return sorted({host.archive for host in self.hosts if is_bucket(host.archive)})

    @property
    def recovery(self) -> str:
        """The options that ask for a recovery (RESTORE, FROM_ETCD or SURVIVOR) as an operator types them, or ""."""
        options = {"SURVIVOR": self.survivor}
        if self.restore:
            options = {"RESTORE": str(self.restore), "AT": self.restore.moment, "HISTORY": self.restore.history}
        elif self.from_etcd:
            options = {"FROM_ETCD": ",".join(self.from_etcd), "FROM_UNIT": self.from_unit}
        return request_of(options)


@dataclass(frozen=True)
class Given:
    """An inventory as Ansible has read it, before validation.

    Attributes:
      source: its absolute path.
      groups: the hosts of each group.
      playing: the hosts that the play runs on. --limit can leave some out.
      variables: the variables of each host.
      package: the default of kvorum_package.
      began: the time at which the operator gave the command.
      arguments: Ansible's parsed command line.
      stored: the variables that come from the inventory's files, and not from the command line.
    """

    source: str
    groups: dict[str, tuple[str, ...]]
    playing: tuple[str, ...]
    variables: dict[str, dict[str, Any]] = field(repr=False)
    package: str = ""
    began: float = 0.0
    arguments: dict[str, Any] = field(default_factory=dict, repr=False)
    stored: tuple[str, ...] = ()


def validate(given: Given, read: Callable[[str], str], inspect: Callable[[str], Package]) -> Inventory:
    """Check the groups and variables, and build the Inventory. Raises Refusal.

    `read` returns the text of a file, and `inspect` describes a package file. If kvorum_secrets is not set, the
    result's `secrets` is "", and the caller must find the secrets directory.
    """
    members, monitoring = _roles(given)
    variables = {alias: _Variables(alias, given.variables[alias], given.source) for alias in (*members, *monitoring)}
    _check_stored(given)
    cluster = _Variables("the inventory", _common(variables.values()), given.source)
    hosts = tuple(_host(variables[alias], read) for alias in members)
    for ca, names in _CERTIFICATES.items():
        if len({host.supplied[ca].ca if ca in host.supplied else "" for host in hosts}) > 1:
            raise Refusal(f"{names[0]} must be the same on all members")
    rotate = tuple(word.lower() for word in cluster.words("kvorum_rotate"))
    if wrong := set(rotate) - {"ca", "curve"}:
        raise Refusal(f"kvorum_rotate (ROTATE) is {min(wrong)!r}: expected ca, curve or both")
    package = cluster.text("kvorum_package")
    if package != PREVIOUS:
        package = cluster.path("kvorum_package") or given.package
    if not package:
        raise Refusal("there is no package: run `make deploy`, or set kvorum_package to the file that `make dist` made")
    _check_recovery(cluster)
    return Inventory(
        hosts=hosts,
        package=inspect(package),
        secrets=cluster.path("kvorum_secrets"),
        monitoring=monitoring,
        users={str(name): _permissions(str(name), of) for name, of in cluster.mapping("kvorum_users").items()},
        certificate_days=cluster.number("kvorum_certificate_days", 365, 1, 3650),
        wait_seconds=cluster.number("kvorum_wait_seconds", 120, 1, 86400),
        remove=cluster.words("kvorum_remove"),
        rotate=rotate,
        retire=cluster.truth("kvorum_retire", False),
        take_over=cluster.truth("kvorum_take_over", False),
        restore=_backup(cluster, hosts),
        again=cluster.truth("kvorum_again", False),
        survivor=cluster.text("kvorum_survivor"),
        path=given.source,
        arguments=given.arguments,
        from_etcd=cluster.words("kvorum_from_etcd"),
        from_unit=(cluster.text("kvorum_from_unit") or "etcd").removesuffix(".service") + ".service",
        etcd_hosts=tuple(sorted(set(given.groups.get(ETCD, ())) - set(members))),
        undo=cluster.truth("kvorum_undo", False),
        prepare=cluster.truth("kvorum_prepare", False),
        confirm=cluster.text("kvorum_confirm"),
    )


def _check_stored(given: Given) -> None:
    """Raise Refusal if the inventory has an option of a single run. Every later run would act on it again."""
    for name in OF_RUN:
        if name in given.stored and name != "kvorum_package":
            option = name.removeprefix("kvorum_").upper()
            raise Refusal(
                f"{name} applies to one run, so remove it from the inventory. Write {option}=VALUE after "
                "`make deploy`, or pass the variable with --extra-vars"
            )


def _check_recovery(cluster: _Variables) -> None:
    """Raise Refusal if the recovery options conflict, or if one of them would be ignored."""
    ways = [name for name in ("RESTORE", "SURVIVOR", "FROM_ETCD") if cluster.words(f"kvorum_{name.lower()}")]
    unit = cluster.text("kvorum_from_unit")
    undo = cluster.truth("kvorum_undo", False)
    if len(ways) > 1:
        raise Refusal(f"{' and '.join(ways)} are different ways to recover: give one of them")
    if (unit or undo) and ways != ["FROM_ETCD"]:
        raise Refusal("FROM_UNIT and UNDO belong to FROM_ETCD. Other recoveries print a RESTORE that undoes them")
    if unit and not _NAME.fullmatch(unit):
        raise Refusal(f"FROM_UNIT is {unit!r}: expected the name of a systemd service")
    if cluster.truth("kvorum_prepare", False) and (undo or ways not in (["RESTORE"], ["FROM_ETCD"])):
        raise Refusal("PREPARE is for a RESTORE or a move with FROM_ETCD. ARGS=--check shows the plan of any run")


def _backup(cluster: _Variables, hosts: Iterable[Host]) -> Backup | None:
    """The backup that the options RESTORE, AT and HISTORY name, or None without RESTORE. AT gives either a
    snapshot's checksum or a point of an archive. Raises Refusal."""
    text, moment, history = (cluster.text(f"kvorum_{name}") for name in ("restore", "at", "history"))
    if not text:
        if moment or history:
            raise Refusal("AT and HISTORY choose a point of the archive that RESTORE names, but that is missing")
        return None
    backup = replace(_place_of_backup(text, cluster, hosts), history=history)
    if match := re.fullmatch(r"sha256 +(\S+)", moment):
        return replace(backup, checksum=match[1].lower())
    return replace(backup, moment=moment)


def _place_of_backup(text: str, cluster: _Variables, hosts: Iterable[Host]) -> Backup:
    """Parse the value of the option RESTORE: a bucket's URL, HOST:/PATH on a member, or a path on the controller.
    Raises Refusal."""
    if is_bucket(text):
        return bucket(text, hosts)
    if "://" in text:
        raise Refusal(f"RESTORE is {text}: expected a file, a directory, HOST:/PATH or s3://BUCKET/PREFIX")
    host, colon, path = text.partition(":/")
    if not colon or "/" in host:
        return Backup(cluster.path("kvorum_restore").rstrip("/"))
    if host not in [listed_host.alias for listed_host in hosts]:
        raise Refusal(f"RESTORE names the host {host}, which is not among the inventory's members")
    return Backup(f"/{path}".rstrip("/"), host)


def bucket(location: str, hosts: Iterable[Host]) -> Backup:
    """The Backup for a bucket, with the AWS settings of the backup agent that writes to it, if there is one."""
    location = location.rstrip("/")
    agent = next((host.backup_agent for host in hosts if host.archive == location), None) or {}
    return Backup(location, environment={key: agent[key] for key in agent if key.startswith("AWS_")})


def _roles(given: Given) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The aliases of the members and of the monitoring hosts. Raises Refusal."""
    groups = {name: hosts for name, hosts in given.groups.items() if name not in ("all", "ungrouped")}
    # Other groups are ignored, unless one looks like a misspelling of the monitoring hosts' group.
    for name in groups.keys() - {MEMBERS, MONITORING}:
        if name == "monitoring" and MONITORING not in groups and groups.keys() <= {MEMBERS, name}:
            raise Refusal(f"the inventory has the group {name}: the playbook's is called {MONITORING}")
        if difflib.get_close_matches(name, [MONITORING], cutoff=0.85):
            raise Refusal(f"the inventory has the group {name}; did you mean {MONITORING}?")
    if groups and MEMBERS not in groups:
        raise Refusal(f"the inventory has groups ({', '.join(sorted(groups))}), so put the members into `{MEMBERS}`")
    members = tuple(sorted(groups[MEMBERS] if groups else given.groups.get("all", ())))
    monitoring = tuple(sorted(groups.get(MONITORING, ())))
    if not 1 <= len(members) <= MEMBERS_MAX:
        raise Refusal(f"{given.source} names {len(members)} members: expected 1 to {MEMBERS_MAX}")
    if omitted := {*members, *monitoring, *groups.get(ETCD, ())} - set(given.playing):
        raise Refusal(
            f"--limit leaves out {', '.join(sorted(omitted))}. Every decision depends on all hosts, so run without it; "
            "hosts that need no change are not touched"
        )
    return members, monitoring


def _common(hosts: Iterable[_Variables]) -> dict[str, Any]:
    """The variables that apply to the whole cluster. Raises Refusal if two hosts have different values."""
    found: dict[str, Any] = {}
    for host in hosts:
        for name in host.values.keys() & OF_CLUSTER:
            if found.setdefault(name, host.values[name]) != host.values[name]:
                raise Refusal(f"{name} applies to the whole cluster, but {host.alias} has another value")
    return found


def _host(variables: _Variables, read: Callable[[str], str]) -> Host:
    alias = variables.alias
    name = variables.text("kvorum_name")
    if not _NAME.fullmatch(name or alias):
        raise Refusal(f"{alias}: a member's name has letters, digits and _.:@- only; set kvorum_name")
    address = variables.text("kvorum_address")
    names = variables.words("kvorum_certificate_names")
    try:
        address = address and reading.normal_host(address)
        names = tuple(map(reading.normal_host, names))
    except reading.CertificateError as error:
        raise Refusal(f"{alias}: {error}") from error
    agent = None
    if _TRUTH.get(str(variables.values.get("kvorum_backup_agent", False)).lower(), True):
        agent = {str(key): str(value) for key, value in variables.mapping("kvorum_backup_agent").items()}
        for key, value in agent.items():
            if not re.fullmatch(r"BACKUP_(ARCHIVE|OPTIONS|METRICS)|AWS_[A-Z0-9_]+", key) or not value.isprintable():
                raise Refusal(f"{alias}: kvorum_backup_agent has {key!r}: expected one line for BACKUP_... or AWS_...")
    return Host(
        alias=alias,
        target=variables.text("ansible_host").lower(),
        name=name,
        address=address,
        certificate_names=names,
        settings=_settings(variables, "kvorum_settings") | _settings(variables, "kvorum_host_settings"),
        supplied={ca: found for ca in _CERTIFICATES if (found := _supplied(variables, ca, read))},
        daily_backups=variables.truth("kvorum_daily_backups", True),
        backup_agent=agent,
    )


def _settings(variables: _Variables, variable: str) -> dict[str, Value]:
    """The member's settings in the inventory variable `variable`, by their normalized names. Raises Refusal for a
    setting that is unknown, is managed by the playbook, or has an unusable value."""
    found: dict[str, Value] = {}
    for key, value in variables.mapping(variable).items():
        name = settings.normal_name(str(key))
        where = f"{variables.alias}: {key} in {variable}"
        if not etcd_settings.is_known(name):
            raise Refusal(f"{where}: no such setting{etcd_settings.suggestion(name)}")
        if name in _MANAGED:
            raise Refusal(f"{where}: the playbook manages this setting; docs/install/deploy.md lists the variables")
        is_list = isinstance(value, list) and all(isinstance(item, str) for item in value)
        if not is_list and not isinstance(value, str | int):
            remedy = ": put the value in quotes" if isinstance(value, float) else ""
            raise Refusal(f"{where}: expected a string, an integer, true or false, or a list of strings{remedy}")
        if isinstance(value, bool) and name in BY_NAME and not BY_NAME[name].boolean:
            raise Refusal(f"{where}: expected {BY_NAME[name].metavar}; YAML reads yes, no, on and off as true or false")
        try:
            etcd_settings.translate(name, settings.text_of(value), where, lambda warning: None, strict=True)
        except ConfigError as error:
            raise Refusal(str(error)) from error
        found[name] = value
    return found


def _supplied(variables: _Variables, ca: str, read: Callable[[str], str]) -> Supplied | None:
    """The operator's own CA bundle, certificate and key for `ca` (peers or clients), or None if the host's variables
    name none. Raises Refusal if one is missing or damaged, or if they do not fit together."""
    names = _CERTIFICATES[ca]
    paths = [variables.path(name) for name in names]
    if not any(paths):
        return None
    if not all(paths):
        raise Refusal(f"{variables.alias}: {', '.join(names)} go together, but {names[paths.index('')]} is missing")
    bundle, chain, key = texts = [read(path) for path in paths]
    checks = (reading.certificates, reading.certificates, reading.private_key)
    for path, text, check in zip(paths, texts, checks, strict=True):
        try:
            check(as_bytes(text))
        except reading.CertificateError as error:
            raise Refusal(f"{path}: {error}") from error
    if not reading.key_matches(as_bytes(chain), as_bytes(key)):
        raise Refusal(f"{paths[2]} is not the key of {paths[1]}")
    first = reading.certificates(as_bytes(chain))[0]
    if not first.serves or (ca == PEER_CA and not first.connects):
        uses = "server and client" if ca == PEER_CA else "server"
        raise Refusal(f"{paths[1]} must be valid for {uses} use")
    if ca == PEER_CA and not reading.anchor(as_bytes(chain), as_bytes(bundle)):
        raise Refusal(f"no CA in {paths[0]} has signed {paths[1]}; put intermediate CAs after the certificate")
    return Supplied(bundle, chain, key)


def _permissions(user: str, given: object) -> tuple[str, ...]:
    """The permissions that kvorum_users gives `user`, each as "KIND PREFIX". A prefix that is listed under two kinds
    gets readwrite. Raises Refusal."""
    if not _NAME.fullmatch(user) or len(user) > 64 or user in ("root", PROMETHEUS):
        raise Refusal(f"kvorum_users: {user!r} is reserved, or not up to 64 letters, digits and _.:@-")
    if not isinstance(given, dict) or given.keys() - {"read", "write", "readwrite"}:
        raise Refusal(f"kvorum_users: {user} must map read, write or readwrite to key prefixes")
    kinds: dict[str, str] = {}
    for kind, prefixes in given.items():
        listed = prefixes if isinstance(prefixes, list) else [prefixes]
        for prefix in listed:
            prefix = _prefix(user, prefix)
            kinds[prefix] = kind if kinds.get(prefix, kind) == kind else "readwrite"
    return tuple(sorted(f"{kind} {prefix}" for prefix, kind in kinds.items()))


def _prefix(user: str, given: object) -> str:
    """Validate a key prefix of kvorum_users. One that looks like a list or a pattern is refused, because it would not
    grant what the operator means."""
    if isinstance(given, dict) and given.keys() == {"literal"} and isinstance(given["literal"], str):
        return given["literal"]
    if not isinstance(given, str):
        raise Refusal(f"kvorum_users: {user} has the prefix {given!r}; put it into quotes")
    if re.search(r"[,*?\s]|^\[.*\]$", given):
        meant = [re.split(r"[*?]", word)[0] for word in re.split(r"[,\s]+", given.strip("[] ")) if word]
        raise Refusal(
            f"kvorum_users: {user} has the prefix {given!r}, but a prefix is neither a list nor a pattern. Did you "
            f"mean {json.dumps(meant)}? If keys really begin so, write {json.dumps({'literal': given})}"
        )
    return given


class _Variables:
    """Typed access to the inventory variables of a host. An unknown name, an empty value or a wrong type raises
    Refusal.

    Any value may be given as a string, as it is in an INI file and on the command line.
    """

    def __init__(self, alias: str, values: Mapping[str, Any], source: str) -> None:
        self.alias = alias
        self.values = values
        self._directory = source.rpartition("/")[0]
        for name in sorted(values.keys() - {*OF_CLUSTER, *OF_HOST, "ansible_host"}):
            close = difflib.get_close_matches(name.lower(), (*OF_CLUSTER, *OF_HOST), 1, 0.75)
            advice = f"; did you mean {close[0]}?" if close else ""
            if etcd_settings.is_known(name.removeprefix("kvorum_").replace("_", "-")) and name != "kvorum_name":
                advice = "; a member's settings go into kvorum_settings"
            raise Refusal(f"{alias}: there is no variable {name}{advice}")
        empty_variables.check(alias, values)

    def _wrong(self, name: str, expected: str) -> Refusal:
        return Refusal(f"{self.alias}: {name} must be {expected}")

    def text(self, name: str) -> str:
        value = self.values.get(name)
        if isinstance(value, list | dict):
            raise self._wrong(name, "a single value")
        return "" if value is None else str(value).strip()

    def path(self, name: str) -> str:
        text = self.text(name)
        return text if not text or text.startswith(("/", "~")) else f"{self._directory}/{text}"

    def words(self, name: str) -> tuple[str, ...]:
        value = self.values.get(name)
        text = " ".join(map(str, value)) if isinstance(value, list) else self.text(name)
        if text:
            empty_variables.check(self.alias, {name: text.split(",")})
        return tuple(text.replace(",", " ").split())

    def truth(self, name: str, default: bool) -> bool:
        text = self.text(name).lower()
        if text and text not in _TRUTH:
            raise self._wrong(name, "true or false")
        return _TRUTH.get(text, default)

    def number(self, name: str, default: int, least: int, most: int) -> int:
        text = self.text(name) or str(default)
        if not re.fullmatch(r"[0-9]{1,9}", text) or not least <= int(text) <= most:
            raise self._wrong(name, f"a number from {least} to {most}")
        return int(text)

    def mapping(self, name: str) -> dict[Any, Any]:
        value = self.values.get(name)
        try:
            value = json.loads(value) if isinstance(value, str) else value
        except ValueError:
            raise self._wrong(name, "a mapping; in an INI file, write it as JSON") from None
        if value is not None and not isinstance(value, dict):
            raise self._wrong(name, "a mapping")
        if value:
            empty_variables.check(self.alias, {name: value})  # it may have been JSON
        return value or {}
