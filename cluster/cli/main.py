"""The `kvorum` command: run a node, run a local cluster, and the offline tools.

    kvorum node --name n1 --data-dir /var/lib/kvorum --initial-cluster n1=http://10.0.0.1:2380,...
    kvorum local --nodes 3 [--data-dir DIR] [--base-port P] [--control]
    kvorum wal verify|dump DIR
    kvorum formats DATA-DIR [--wal-dir DIR]
    kvorum export DATA-DIR FILE [--wal-dir DIR] [--salvage]
    kvorum snapshot restore FILE|ARCHIVE --data-dir DIR --name n1 --initial-cluster n1=http://10.0.0.1:2380,...
    kvorum snapshot verify ARCHIVE
    kvorum keygen FILE
    kvorum cert create-ca|issue|renew|show|trust|distrust ...
    kvorum can-stop [--config-file FILE] [-- COMMAND ...]
    kvorum reset-root-password [--data-dir DIR | --config-file FILE] [--password-file FILE | --prompt]
    kvorum deploy
    kvorum version

The flags of `kvorum node` are the settings in cluster/config/settings.py. argparse only collects them; their values
are checked in one place for flags, environment and file (cluster/config/node.py). The exit codes are those in
cluster/runtime/exits.py.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from cluster import version
from cluster.cli import cert_flags
from cluster.cli.parser import Parser, Version
from cluster.config import etcd_settings, root_password
from cluster.config.flags import for_argparse
from cluster.config.groups import GROUPS
from cluster.config.settings import BY_NAME, ConfigError, Setting
from cluster.config.sources import gather
from cluster.config.values import Warn, boolean
from cluster.runtime import log, memory_limit
from cluster.runtime.child import die_with_parent
from cluster.runtime.exits import Exit, exit_for_setting

Gather = Callable[[Mapping[str, str], Mapping[str, str], Warn], dict[str, str]]
"""Returns the settings for these flags and this environment, like cluster.config.sources.gather."""

_OWN_VERSION = f"kvorum {version.KVORUM}"
_ETCD_VERSION = f"etcd Version: {version.ETCD}"
"""Installers look for this line, and many read only the first one."""


def main(argv: Sequence[str] | None = None, gather: Gather = gather, *, as_etcd: bool = False) -> int:
    """Run the `kvorum` command. Returns the exit code; USAGE for invalid arguments.

    Args:
      as_etcd: the command has replaced etcd under its name, so a node's --version begins with etcd's line.
    """
    try:
        arguments = vars(_parser(as_etcd).parse_args(_for_argparse(sys.argv[1:] if argv is None else argv)))
        run = arguments.pop("run")
        memory_limit.fit()
        return int(run(arguments | {"gather": gather}))
    except ConfigError as error:
        print(f"kvorum: {error}", file=sys.stderr)
        return Exit.USAGE


def _for_argparse(words: Sequence[str]) -> list[str]:
    """`kvorum node` accepts Go's flag syntax, as etcd does; `kvorum snapshot` accepts --flag=true, as etcdutl does."""
    if "snapshot" in words[:1]:
        return _with_bare_switches(words, ("--skip-hash-check", "--mark-compacted", "--new-lease-ids"))
    if "node" in words[:1]:
        return _with_bare_switches(["node", *for_argparse(words[1:])], ("--version",))
    return list(words)


def _with_bare_switches(words: Sequence[str], switches: Sequence[str]) -> list[str]:
    """--switch=true becomes --switch, and --switch=false removes it. Raises ConfigError for another value."""
    found: list[str] = []
    for word in words:
        flag, equals, text = word.partition("=")
        if not equals or flag not in switches or "--" in found:
            found.append(word)
        elif boolean(flag[2:], {flag[2:]: text}.__getitem__):
            found.append(flag)
        else:
            found = [earlier for earlier in found if earlier != flag]
    return found


def _parser(as_etcd: bool = False) -> argparse.ArgumentParser:
    parser = Parser(
        prog="kvorum",
        description="A replicated key-value store with etcd's data model.",
        epilog="`kvorum node` takes the place of `etcd`, with its flags. To read and write keys, or to manage a "
        "running cluster, use kvorumctl.",
        allow_abbrev=False,
    )
    parser.add_argument("--version", action=Version, lines=[_OWN_VERSION])
    commands = parser.add_subparsers(required=True, metavar="COMMAND", parser_class=Parser)

    node = commands.add_parser(
        "node",
        help="run one member of a cluster",
        usage="%(prog)s [FLAGS]",
        description="Run one member of a cluster. Each setting is available as a flag (--data-dir), an environment "
        "variable (KVORUM_DATA_DIR) and a key in the TOML configuration file (data-dir). Flags override variables, "
        "and variables override the file. etcd's flags, variables (ETCD_DATA_DIR) and YAML file are also accepted. "
        "As in etcd, the ETCD_ variables are ignored if there is a file.",
        allow_abbrev=False,
    )
    versions = [_ETCD_VERSION, _OWN_VERSION] if as_etcd else [_OWN_VERSION, _ETCD_VERSION]
    node.add_argument("--version", action=Version, lines=versions)
    node.add_argument("--config-file", metavar="FILE", help="configuration file: kvorum's TOML or etcd's YAML")
    node.add_argument(
        "--check",
        action="store_true",
        help="check the settings and the files that they name, print the errors and warnings, and exit with 0 if they "
        "are valid or 64 if not; this changes nothing, and is safe while the node runs",
    )
    for title, settings in GROUPS.items():
        _add_settings(node.add_argument_group(title), settings)
    for flag in etcd_settings.flags():
        node.add_argument(f"--{flag}", dest=f"set:{flag}", nargs="?", const="true", help=argparse.SUPPRESS)
    node.set_defaults(run=_node)

    local = commands.add_parser(
        "local",
        help="run a whole cluster on this machine, in the foreground",
        description="Run a whole cluster on this machine, in the foreground, for development and tests. A node that "
        "is killed is restarted. By default the nodes serve etcd's API on ports 2379, 22379, 32379 and so on. Each "
        "node uses six consecutive ports: etcd client, peer, native, watch, broadcast, metrics.",
        allow_abbrev=False,
    )
    local.add_argument("--nodes", type=int, default=3, metavar="N", help="number of nodes (default: 3)")
    local.add_argument(
        "--data-dir",
        metavar="DIR",
        help="parent directory of the nodes' data directories (default: a temporary one, which is removed at the end)",
    )
    local.add_argument(
        "--base-port",
        type=int,
        metavar="P",
        help="first port of the first node; each further node starts 20 ports higher; 0 chooses free ports "
        "(default: 2379, 22379, ...)",
    )
    local.add_argument(
        "--control",
        action="store_true",
        help="read the commands `stop NAME` and `start NAME` from standard input, and stop the cluster at end of file",
    )
    _add_settings(local, (BY_NAME[name] for name in _LOCAL_SETTINGS))
    local.set_defaults(run=_local)

    wal = commands.add_parser("wal", help="inspect the write-ahead log (WAL) of a stopped node", allow_abbrev=False)
    wal_commands = wal.add_subparsers(required=True, metavar="COMMAND", parser_class=Parser)
    for name, text in (("verify", "verify every record"), ("dump", "print every record")):
        command = wal_commands.add_parser(name, help=text, description=f"{text.capitalize()} of the WAL in DIR.")
        command.add_argument("dir", metavar="DIR", help="the data directory, or its WAL directory")
        command.set_defaults(run=_wal, act=name)

    formats = commands.add_parser(
        "formats",
        help="print the format versions of a data directory as JSON",
        description="Print the format versions of a data directory, its WAL and its store as JSON. A release can open "
        "the directory if none of these version numbers is higher than in its release.json. The node may be running; "
        "run this as its user.",
        allow_abbrev=False,
    )
    formats.add_argument("data_dir", metavar="DATA-DIR", help="the node's data directory")
    formats.add_argument("--wal-dir", default="", metavar="DIR", help="the node's --wal-dir (default: DATA-DIR/wal)")
    formats.set_defaults(run=_formats)

    export = commands.add_parser(
        "export",
        help="export a stopped node's data as an etcd snapshot",
        description="Write the keys, revisions and leases of a stopped node to a snapshot file in etcd's format, "
        "which `etcdutl snapshot restore FILE` accepts.",
        allow_abbrev=False,
    )
    export.add_argument("data_dir", metavar="DATA-DIR", help="the node's data directory")
    export.add_argument("file", metavar="FILE", help="the snapshot file to create; it must not exist")
    export.add_argument("--wal-dir", default="", metavar="DIR", help="the node's --wal-dir (default: DATA-DIR/wal)")
    kinds = export.add_mutually_exclusive_group()
    kinds.add_argument(
        "--whole-log",
        action="store_true",
        help="include every entry of the log, committed or not, as --force-new-cluster would; this also works after "
        "a kill, and does not change the node's data",
    )
    kinds.add_argument(
        "--salvage",
        action="store_true",
        help="save the latest state of the keys that are readable in a damaged store and its WAL, and list the others",
    )
    export.set_defaults(run=_export)

    snapshot = commands.add_parser(
        "snapshot",
        help="work with snapshot files and backup archives",
        epilog="To save a snapshot or to see its status, use `kvorumctl snapshot`.",
        allow_abbrev=False,
    )
    snapshot_commands = snapshot.add_subparsers(required=True, metavar="COMMAND", parser_class=Parser)
    restore = snapshot_commands.add_parser(
        "restore",
        help="create a member's data directory from a snapshot or a backup archive",
        description="Create the data directory of a new member from a snapshot of kvorum or etcd (3.4 and later), "
        "or from an archive of `kvorumctl backup run`, by default at its newest state. Restore every member of the "
        "new cluster from the same file or point and with the same --initial-cluster, each with "
        "its own name and peer URL, and then start them. Settings are also read from the environment and the "
        "configuration file, but a member list from those sources is rejected if the cluster's membership has "
        "changed since it was written.",
        allow_abbrev=False,
    )
    restore.add_argument(
        "file",
        metavar="SOURCE",
        help="a snapshot file, member/snap/db from an etcd data directory, or an archive: a directory or "
        "s3://BUCKET/PREFIX",
    )
    points = restore.add_mutually_exclusive_group()
    points.add_argument("--to-revision", type=_count, metavar="N", help="restore an archive as it was at revision N")
    points.add_argument(
        "--to-time",
        metavar="TIME",
        help="restore an archive as it was at this time, such as '2026-12-26 14:05 UTC', 09:14:39, @1798286400 or "
        "'10m ago'",
    )
    points.add_argument(
        "--to-point", metavar="POINT", help="restore exactly the point that the restore of another member has printed"
    )
    restore.add_argument(
        "--history",
        metavar="N",
        help="restore from this timeline of an archive, as `kvorumctl backup list` numbers them; each restore of the "
        "cluster begins a new timeline",
    )
    _add_identity(restore)
    restore.add_argument("--config-file", metavar="FILE", help="the node's configuration file (TOML or YAML)")
    _add_settings(restore, (BY_NAME[name] for name in _RESTORE_SETTINGS))
    restore.add_argument(
        "--skip-hash-check",
        action="store_true",
        help="ignore the checksum at the end of the file (needed for member/snap/db, which has none)",
    )
    restore.add_argument(
        "--bump-revision",
        type=_count,
        default=0,
        metavar="N",
        help="add N to the latest revision, which for an archive is the highest of all its timelines (default: 0)",
    )
    restore.add_argument(
        "--mark-compacted",
        action="store_true",
        help="mark all earlier revisions as compacted, so that watchers have to list again; must be used together "
        "with --bump-revision",
    )
    restore.add_argument(
        "--new-lease-ids",
        action="store_true",
        help="give every lease a new ID, so that its former holder cannot renew it and its keys expire after one TTL",
    )
    restore.add_argument(
        "--cluster-id",
        type=_cluster_id,
        default=0,
        metavar="HEX",
        help="give the new cluster the ID of the one that it replaces, so that running clients and backup agents "
        "accept it; the same on all members (default: derived from --initial-cluster and its token)",
    )
    restore.add_argument(
        "--initial-memory-map-size",
        type=_count,
        metavar="N",
        help="accepted for compatibility with etcdutl; has no effect",
    )
    restore.set_defaults(run=_restore)

    verify = snapshot_commands.add_parser(
        "verify",
        help="check a backup archive, with a report in JSON",
        description="Restore a backup archive into a temporary directory, compare its hashes, and print a report in "
        "JSON. `kvorumctl backup verify` runs this command.",
        allow_abbrev=False,
    )
    verify.add_argument("archive", metavar="ARCHIVE", help="a directory or s3://BUCKET/PREFIX")
    _add_identity(verify)
    verify.add_argument("--temp-dir", metavar="DIR", help="where to restore (default: $TMPDIR or /tmp)")
    verify.set_defaults(run=_verify)

    keygen = commands.add_parser(
        "keygen",
        help="generate a CURVE key pair for the native protocol",
        description="Generate a CURVE key pair for a cluster or a client: the public key in FILE.key and the secret "
        "key in FILE.key_secret. Existing files are never overwritten.",
        allow_abbrev=False,
    )
    keygen.add_argument("file", metavar="FILE", help="path of the two key files, without the extension")
    keygen.add_argument(
        "--user",
        default="",
        metavar="NAME",
        help="authenticate a client with this key as user NAME, without a password",
    )
    keygen.add_argument(
        "--owner",
        default="",
        metavar="ACCOUNT",
        help="give the secret key file to this account (default: kvorum, if root creates it in /etc/kvorum or "
        "/var/lib/kvorum)",
    )
    keygen.set_defaults(run=_keygen)

    cert_flags.add(commands)
    can_stop = commands.add_parser(
        "can-stop",
        help="check whether the member on this machine can stop without a loss of quorum",
        description="Check whether the member on this machine can stop now without a loss of quorum. Run it as root "
        "or as the node's user; it needs no other credentials. Exits with 0 if the member can stop, with 10 if the "
        "quorum needs it, and with 11 if it is the only voter. Any other code means that the answer is unknown, or "
        "that COMMAND has failed.",
        allow_abbrev=False,
    )
    can_stop.add_argument(
        "--config-file", default="", metavar="FILE", help="the node's configuration file (default: the systemd unit's)"
    )
    can_stop.add_argument(
        "command",
        nargs="*",
        metavar="COMMAND",
        help="after --: run this command if the member can stop, on one member of the cluster at a time",
    )
    can_stop.set_defaults(run=_can_stop)

    reset = commands.add_parser(
        "reset-root-password",
        help="give root a new password without the old one, on a member's machine",
        description="Give the user root a new password without the old one. Run it on the machine or in the container "
        "of a running member, as root or as the node's user. The cluster needs a quorum. By default the new password "
        "is the one in the member's root-password-file, and the member is the systemd unit's, or without a unit the "
        "only one that runs here.",
        allow_abbrev=False,
    )
    member = reset.add_mutually_exclusive_group()
    member.add_argument("--data-dir", metavar="DIR", help="the member's data directory")
    member.add_argument("--config-file", metavar="FILE", help="the member's configuration file")
    password = reset.add_mutually_exclusive_group()
    password.add_argument(
        "--password-file", metavar="FILE", help="read the new password from this file; - is standard input"
    )
    password.add_argument("--prompt", action="store_true", help="ask for the new password")
    reset.set_defaults(run=_reset_root_password)

    commands.add_parser(
        "deploy",
        help="used by the playbook of `make deploy`, to plan its next steps",
        description="Plan the next steps of the playbook that `make deploy` runs. It reads the inventory and the facts "
        "of the hosts as JSON from standard input, and prints the steps as JSON. Both formats are internal.",
    ).set_defaults(run=_deploy)
    commands.add_parser("version", help="print the version").set_defaults(run=_version)
    return parser


_LOCAL_SETTINGS = (
    "heartbeat-interval",
    "election-timeout",
    "quota-backend-bytes",
    "auto-reclaim",
    "auto-reclaim-min-age",
    "max-request-bytes",
    "max-txn-ops",
    "gateway-processes",
    "initial-cluster-token",
    "log-level",
    "log-format",
)
"""The settings that can be given for all nodes of a local cluster."""


_RESTORE_SETTINGS = (
    "name",
    "data-dir",
    "wal-dir",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
    "compatible-with",
)


def _count(text: str) -> int:
    number = int(text)
    if number < 0:
        raise ValueError
    return number


def _cluster_id(text: str) -> int:
    number = int(text, 16)
    if not 0 < number < 1 << 64:
        raise ValueError
    return number


def _add_identity(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--age-identity",
        action="append",
        metavar="FILE",
        help="decrypt an archive with the private key in this file; can be repeated",
    )


def _add_settings(parser: argparse._ActionsContainer, settings: Iterable[Setting]) -> None:
    for setting in settings:
        default = f" (default: {setting.default})" if setting.default else ""
        bare: dict[str, Any] = {"nargs": "?", "const": "true"} if setting.boolean else {}
        parser.add_argument(
            f"--{setting.name}",
            dest=f"set:{setting.name}",
            metavar=setting.metavar,
            help=setting.help + default,
            **bare,
        )


def _settings(arguments: dict[str, object]) -> dict[str, str]:
    return {name[4:]: str(text) for name, text in arguments.items() if name.startswith("set:") and text is not None}


def _gathered(arguments: dict[str, Any], note: Warn = log.warn) -> dict[str, str]:
    """The settings from the flags, the environment and the file."""
    flags = _settings(arguments)
    if arguments["config_file"]:
        flags["config-file"] = str(arguments["config_file"])
    source: Gather = arguments["gather"]
    return source(flags, os.environ, note)


def _node(arguments: dict[str, object]) -> int:
    import signal

    try:
        from cluster.config.initial_cluster import Unresolved
        from cluster.startup import configuration
        from cluster.supervisor import supervisor
        from cluster.supervisor.process_manager import reset_signals
    except ValueError as error:  # KVORUM_FAILPOINT is invalid
        raise ConfigError(str(error)) from error

    reset_signals()
    if os.environ.get("KVORUM_PARENT"):
        die_with_parent(signal.SIGTERM)  # `kvorum local` was killed before it could stop this node
    notes: list[str] = []
    values = _gathered(arguments, notes.append)
    try:
        config = configuration.configuration(values)
        if config.root_password_file and not arguments["check"]:
            hashed = root_password.hashed(config.root_password_file, config.bcrypt_cost)
            path = str(Path(config.root_password_file).absolute())
            config = config._replace(root_password_file=path, root_password_hash=hashed)
    except ConfigError as error:
        if arguments["check"]:
            raise
        print(f"kvorum: {error}", file=sys.stderr)
        return Exit.UNAVAILABLE if isinstance(error, Unresolved) else exit_for_setting(error)
    if arguments["check"]:
        from cluster.cli import check

        return check.main(config, str(arguments["config_file"] or ""), notes)
    return supervisor.run(config, os.environ, notes)


def _local(arguments: dict[str, Any]) -> int:
    from cluster.cli import local
    from cluster.supervisor.process_manager import reset_signals

    reset_signals()
    settings = _settings(arguments)
    return local.main(arguments["nodes"], arguments["data_dir"], arguments["base_port"], settings, arguments["control"])


def _wal(arguments: dict[str, object]) -> int:
    from cluster.cli.wal import main as read_log

    return read_log(str(arguments["act"]), str(arguments["dir"]))


def _formats(arguments: dict[str, Any]) -> int:
    from cluster.cli.formats import main as print_formats

    return print_formats(arguments["data_dir"], arguments["wal_dir"])


def _export(arguments: dict[str, object]) -> int:
    from cluster.cli import export, export_whole_log, salvage

    if arguments["salvage"]:
        run = salvage.main
    elif arguments["whole_log"]:
        run = export_whole_log.main
    else:
        run = export.main
    return run(str(arguments["data_dir"]), str(arguments["file"]), str(arguments["wal_dir"]))


def _restore(arguments: dict[str, Any]) -> int:
    from native import compile

    compile.prefer()
    from cluster.datadir.restore import from_snapshot as restore
    from cluster.datadir.restore.initial_members import inherits_members
    from kvorum.backup.store import is_bucket

    if arguments["initial_memory_map_size"] is not None:
        log.warn("--initial-memory-map-size has no effect: it tunes etcd's storage engine")
    settings = _gathered(arguments)
    given = arguments | {"inherits_members": inherits_members(settings, _settings(arguments))}
    options = restore.Options(**{name: given[name] for name in restore.Options._fields if name in given})
    source = arguments["file"]
    if is_bucket(source) or os.path.isdir(source):
        from cluster.datadir.restore import from_archive

        flags = from_archive.PointFlags(*(arguments[name] for name in from_archive.PointFlags._fields))
        return from_archive.main(settings, source, arguments["age_identity"] or (), flags, options)
    for name in ("to_revision", "to_time", "to_point", "history", "age_identity"):
        if arguments[name] is not None and os.path.exists(source):
            raise ConfigError(f"--{name.replace('_', '-')} needs a backup archive, but {source} is a file")
    return restore.main(settings, source, options)


def _verify(arguments: dict[str, Any]) -> int:
    from native import compile

    compile.prefer()
    from cluster.datadir.restore.verify_archive import main as verify

    return verify(arguments["archive"], arguments["age_identity"] or (), arguments["temp_dir"])


def _keygen(arguments: dict[str, object]) -> int:
    from cluster.cli.keygen import main as make_keys

    return make_keys(str(arguments["file"]), str(arguments["user"]), str(arguments["owner"]))


def _can_stop(arguments: dict[str, Any]) -> int:
    from cluster.cli.can_stop import main as can_stop

    return can_stop(arguments["config_file"], arguments["command"])


def _reset_root_password(arguments: dict[str, Any]) -> int:
    from cluster.cli.reset_root_password import main as reset

    for name in ("data_dir", "config_file", "password_file"):
        if arguments[name] == "":  # as from an unset variable, which must not select a default
            raise ConfigError(f"--{name.replace('_', '-')} is empty")
    data_dir, config_file = arguments["data_dir"] or "", arguments["config_file"] or ""
    return reset(data_dir, config_file, arguments["password_file"] or "", prompt=arguments["prompt"])


def _deploy(arguments: dict[str, object]) -> int:
    from cluster.cli.deploy import main as plan

    return plan()


def _version(arguments: dict[str, object]) -> int:
    print(f"kvorum {version.KVORUM} (API of etcd {version.ETCD})")
    return 0


if __name__ == "__main__":
    log.setup("kvorum")
    sys.exit(main())
