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

Each command has its arguments in cluster/cli/commands/. The flags of `kvorum node` are the settings in
cluster/config/settings.py. argparse only collects them; their values are checked in one place for flags, environment
and file (cluster/config/node.py). The exit codes are those in cluster/runtime/exits.py.
"""

from __future__ import annotations

import argparse
import codecs
import errno
import io
import os
import signal
import sys
from collections.abc import Sequence
from typing import Any

from cluster import version
from cluster.cli.commands import (
    can_stop,
    cert,
    export,
    formats,
    keygen,
    local,
    node,
    reset_root_password,
    snapshot,
    wal,
)
from cluster.cli.commands.settings import Gather
from cluster.cli.parser import Parser, Version
from cluster.config.flags import for_argparse
from cluster.config.settings import ConfigError
from cluster.config.sources import gather
from cluster.config.values import boolean
from cluster.runtime import log, memory_limit
from cluster.runtime.exits import Exit
from kvorum._shared.cli import interruption, progress

_RESTORE_SWITCHES = ("--skip-hash-check", "--mark-compacted", "--new-lease-ids", "--keep-history")


def main(argv: Sequence[str] | None = None, gather: Gather = gather, *, as_etcd: bool = False) -> int:
    """Run the `kvorum` command. Returns the exit code; USAGE for invalid arguments.

    Args:
      as_etcd: the command has replaced etcd under its name, so a node's --version begins with etcd's line.
    """
    try:
        words = sys.argv[1:] if argv is None else argv
        arguments = vars(_parser(as_etcd).parse_args(_for_argparse(words)))
        arguments |= _switched_off(words, arguments)
        with interruption.handled(interruption.interrupt):
            return _run(arguments | {"gather": gather})
    except ConfigError as error:
        print(f"kvorum: {error}", file=sys.stderr)
        return Exit.USAGE
    except interruption.Interrupted as interrupted:
        return interruption.die_of(interrupted.number)
    except BrokenPipeError:  # the reader, for example `head`, has closed the pipe
        _discard_output()
        return 128 + signal.SIGPIPE
    except OSError as error:
        if error.errno != errno.ENOSPC or error.filename:
            raise
        _discard_output()
        print(f"kvorum: {error.strerror}", file=sys.stderr)
        return 1


def _discard_output() -> None:
    """Discard what standard output has refused. Python would try to flush it again when it exits."""
    with open(os.devnull, "wb") as nowhere:
        os.dup2(nowhere.fileno(), sys.stdout.fileno())


def _run(arguments: dict[str, Any]) -> int:
    """Run the command. Unless it is a server, its output is part of its work, and must reach the reader."""
    memory_limit.fit()
    run = arguments.pop("run")
    if arguments.pop("is_server", False) and not arguments.get("check"):
        return int(run(arguments))
    if sys.stdout is None:
        raise ConfigError("standard output is closed. To discard it, redirect it to /dev/null")
    if isinstance(sys.stdout, io.TextIOWrapper):
        codecs.register_error("kvorum.output", _bytes_or_escapes)
        sys.stdout.reconfigure(errors="kvorum.output")
    with progress.logged():
        code = run(arguments)
    sys.stdout.flush()
    return int(code)


def _bytes_or_escapes(error: UnicodeError) -> tuple[str | bytes, int]:
    """Encode text that the locale lacks: a path as its original bytes, so it can be pasted, and the rest as escapes."""
    assert isinstance(error, UnicodeEncodeError)
    try:
        return codecs.lookup_error("surrogateescape")(error)
    except UnicodeError:
        return codecs.backslashreplace_errors(error)


def _for_argparse(words: Sequence[str]) -> list[str]:
    """Translate the command line into argparse's syntax.

    `kvorum node` accepts Go's flag syntax, as etcd does; `kvorum snapshot` accepts --flag=true, as etcdutl does.
    """
    if "snapshot" in words[:1]:
        return _with_bare_switches(words, _RESTORE_SWITCHES)
    if "node" in words[:1]:
        return _with_bare_switches(["node", *for_argparse(words[1:])], ("--version",))
    return list(words)


def _with_bare_switches(words: Sequence[str], switches: Sequence[str]) -> list[str]:
    """Rewrite --switch=true as --switch, and remove the switch for --switch=false.

    Raises ConfigError for another value.
    """
    rewritten: list[str] = []
    for word in words:
        flag, equals, text = word.partition("=")
        if not equals or flag not in switches or "--" in rewritten:
            rewritten.append(word)
        elif boolean(flag[2:], {flag[2:]: text}.__getitem__):
            rewritten.append(flag)
        else:
            rewritten = [earlier for earlier in rewritten if earlier != flag]
    return rewritten


def _switched_off(words: Sequence[str], arguments: dict[str, Any]) -> dict[str, bool]:
    """The arguments that --switch=false has turned off. To argparse they look absent, and some are on by default."""
    named = {word.partition("=")[0] for word in words}.intersection(_RESTORE_SWITCHES)
    names = (switch[2:].replace("-", "_") for switch in named)
    return {name: False for name in names if name in arguments and not arguments[name]}


def _parser(as_etcd: bool = False) -> argparse.ArgumentParser:
    parser = Parser(
        prog="kvorum",
        description="A replicated key-value store with etcd's data model.",
        epilog="`kvorum node` takes the place of `etcd`, with its flags. To read and write keys, or to manage a "
        "running cluster, use kvorumctl.",
        allow_abbrev=False,
    )
    parser.add_argument("--version", action=Version, lines=[node.OWN_VERSION])
    commands = parser.add_subparsers(required=True, metavar="COMMAND", parser_class=Parser)

    node.add(commands, as_etcd=as_etcd)
    for command in (local, wal, formats, export, snapshot, keygen, cert, can_stop, reset_root_password):
        command.add(commands)
    commands.add_parser(
        "deploy",
        help="used by the playbook of `make deploy`, to plan its next steps",
        description="Plan the next steps of the playbook that `make deploy` runs. It reads the inventory and the facts "
        "of the hosts as JSON from standard input, and prints the steps as JSON. Both formats are internal.",
    ).set_defaults(run=_deploy)
    commands.add_parser("version", help="print the version").set_defaults(run=_version)
    return parser


def _deploy(arguments: dict[str, object]) -> int:
    from cluster.cli.deploy import main as plan

    return plan()


def _version(arguments: dict[str, object]) -> int:
    print(f"kvorum {version.KVORUM} (API of etcd {version.ETCD})")
    return 0


if __name__ == "__main__":
    log.setup("kvorum")
    sys.exit(main())
