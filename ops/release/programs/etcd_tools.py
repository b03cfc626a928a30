"""The commands `etcdutl` and `etcdctl` of the image. The name of this script's copy selects one.

    etcdutl snapshot restore, etcdctl snapshot restore (3.4 and 3.5)  ──▶  kvorum snapshot restore
    etcdutl snapshot status, and all other commands of etcdctl        ──▶  kvorumctl

Flags, defaults, stdout and exit codes are etcdutl's. Like etcdutl, a restore reads no settings from the environment,
which in a member's container describes the running member. For relative paths, see
ops/kvorum_server/working_directory.py.

The server has its own copy of the package `kvorum`, so neither is imported before the command is known.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Collection
from contextlib import redirect_stdout
from pathlib import Path

import kvorum_server
from kvorum_server import working_directory

ERROR, BAD_ARGS, INTERRUPTED = 1, 128, 130

_RESTORE_DEFAULTS = {
    "--bump-revision": "0",
    "--data-dir": "",
    "--initial-advertise-peer-urls": "http://localhost:2380",
    "--initial-cluster": "default=http://localhost:2380",
    "--initial-cluster-token": "etcd-cluster",
    "--initial-memory-map-size": "",
    "--mark-compacted": "false",
    "--name": "default",
    "--skip-hash-check": "false",
    "--wal-dir": "",
}
_GLOBAL = {"--help", "--timeout", "--write-out"}
_CLIENT_SWITCHES = {"--debug", "--hex", "--insecure-discovery", "--insecure-skip-tls-verify", "--insecure-transport"}
_CLIENT = _CLIENT_SWITCHES | {"--cacert", "--cert", "--key", "--user", "--password", "--endpoints", "--discovery-srv"}
_CLIENT |= {"--discovery-srv-name", "--command-timeout", "--dial-timeout", "--keepalive-time", "--keepalive-timeout"}
"""The global flags of etcdctl 3.5, which its restore accepts and ignores."""
_SWITCHES = _CLIENT_SWITCHES | {"--help", "--mark-compacted", "--skip-hash-check"}
_SHORT = {"-h": "--help", "-w": "--write-out", "-d": "--discovery-srv"}
_TRUE, _FALSE = ("1", "t", "T", "true", "True", "TRUE"), ("0", "f", "F", "false", "False", "FALSE")

_UNSUPPORTED = {
    "completion": "the image has no shell",
    "defrag": "use `etcdctl defrag` on the running member",
    "hashkv": "use `etcdctl endpoint hashkv` on a running member",
    "migrate": "a node migrates its data directory when it starts",
    "backup": "use `etcdctl snapshot save`, or `kvorum export` for a stopped member",
}
_USAGE = """\
Usage:
  etcdutl snapshot restore <filename> [flags]   Restores a snapshot to a data directory of kvorum
  etcdutl snapshot status <filename> [flags]    Prints the hash, revision, keys and size of a snapshot
  etcdutl version                               Prints the version

Flags of snapshot restore:
      --bump-revision uint                   Add this to the latest revision; needs --mark-compacted
      --data-dir string                      The directory to create (default "NAME.etcd")
      --initial-advertise-peer-urls string   This member's peer URLs (default "http://localhost:2380")
      --initial-cluster string               All members (default "default=http://localhost:2380")
      --initial-cluster-token string         The token of the new cluster (default "etcd-cluster")
      --initial-memory-map-size uint         Has no effect
      --mark-compacted                       Compact all earlier revisions; needs --bump-revision
      --name string                          This member's name (default "default")
      --skip-hash-check                      Ignore the checksum, which etcd's member/snap/db lacks
      --wal-dir string                       The WAL directory (default: in the data directory)

Global Flags:
  -h, --help               Print this text
      --timeout duration   Has no effect
  -w, --write-out string   The format of snapshot status: fields, json, simple or table (default "simple")"""


class Failure(Exception):
    def __init__(self, text: str, code: int = ERROR) -> None:
        super().__init__(text)
        self.code = code


def split(words: list[str]) -> tuple[list[str], dict[str, str | None]]:
    """The arguments, and the last value of each flag, which is None if it is missing. As in Go's cobra, flags can
    stand anywhere before `--`."""
    arguments: list[str] = []
    flags: dict[str, str | None] = {}
    rest = iter(words)
    for word in rest:
        if word == "--":
            arguments += rest
        elif word == "-" or not word.startswith("-"):
            arguments.append(word)
        elif word[:2] in _SHORT and word[2:]:
            flags[_SHORT[word[:2]]] = word[2:].removeprefix("=")
        else:
            flag, equals, value = _SHORT.get(word, word).partition("=")
            if equals:
                flags[flag] = value
            elif flag in _SWITCHES:
                flags[flag] = "true"
            else:
                flags[flag] = next(rest, None)
    return arguments, flags


def _checked(flags: dict[str, str | None], known: Collection[str]) -> dict[str, str]:
    found = {}
    for flag, value in flags.items():
        if flag not in known:
            raise Failure(f"unknown flag: {flag}")
        if value is None:
            raise Failure(f"flag needs an argument: {flag}")
        if (flag in _SWITCHES and value not in _TRUE + _FALSE) or (flag == "--bump-revision" and not value.isdecimal()):
            raise Failure(f'invalid argument "{value}" for "{flag}" flag')
        found[flag] = value
    return found


def _restore(files: list[str], flags: dict[str, str]) -> int:
    flags = {flag: flags.get(flag, default) for flag, default in _RESTORE_DEFAULTS.items()}
    if len(files) != 1:
        raise Failure("snapshot restore requires exactly one argument", BAD_ARGS)
    if (int(flags["--bump-revision"]) > 0) != (flags["--mark-compacted"] in _TRUE):
        raise Failure("--mark-compacted and --bump-revision > 0 require each other", BAD_ARGS)
    name, members = flags["--name"], flags["--initial-cluster"].split(",")
    if name not in (one.partition("=")[0].strip() for one in members):  # kvorum would replace the default list
        raise Failure(f'couldn\'t find local name "{name}" in the initial cluster configuration')
    flags["--data-dir"] = _data_dir(flags["--data-dir"], name)
    given = [f"{flag}={value}" for flag, value in flags.items() if value]
    sys.argv[1:] = ["snapshot", "restore", *given, "--", *files]
    with redirect_stdout(sys.stderr):
        try:
            return ERROR if kvorum_server.main() else 0
        except SystemExit:  # its parser has printed why it refuses a value
            return ERROR


def _data_dir(given: str, name: str) -> str:
    """A node without --data-dir refuses data in both NAME.kvorum and NAME.etcd. A script for etcd removes only one."""
    path = Path(given or f"{name}.etcd")
    other = Path(working_directory.OWN if os.getcwd() == "/" else "", path.parent, f"{path.stem}.kvorum")
    if path.suffix == ".etcd" and os.path.exists(other / "member.json"):
        text = (
            f"a node without --data-dir would find data in both {other} and {path}: move {other} away. The image has "
            "no shell or file tools, so do that on the host or in another container, in the volume that is mounted "
            f"here at {working_directory.OWN}"
        )
        if not given:
            raise Failure(text)
        print(f"Warning: {text}", file=sys.stderr)
    return str(path)


def _kvorumctl(words: list[str]) -> int:
    from kvorum.ctl.main import main

    return main(words)


def _etcdutl(arguments: list[str], flags: dict[str, str | None], global_flags: set[str]) -> int:
    for variable in list(os.environ):
        if variable.startswith(("ETCD_", "ETCDCTL_", "KVORUM_", "KVORUMCTL_")):
            del os.environ[variable]
    match arguments:
        case [command, *_] if command in _UNSUPPORTED:
            raise Failure(f"kvorum's etcdutl has no command {command}: {_UNSUPPORTED[command]}")
        case _ if flags.get("--help") in _TRUE:
            print(_USAGE)
        case ["snapshot", "restore", *files]:
            return _restore(files, _checked(flags, {*global_flags, *_RESTORE_DEFAULTS}))
        case ["snapshot", "status", *files]:
            form = _checked(flags, global_flags).get("--write-out", "simple")
            return _kvorumctl(["snapshot", "status", f"--write-out={form}", "--", *files])
        case ["version", *_]:
            from kvorum import __version__
            from kvorum.ctl.main import API_VERSION

            _checked(flags, global_flags)
            print(f"etcdutl version: {__version__}\nAPI version: {API_VERSION}")
        case [] | ["snapshot"] | ["help", *_]:
            _checked(flags, global_flags)
            print(_USAGE)
        case _:
            raise Failure(f'unknown command "{" ".join(arguments[:2])}" for "etcdutl"')
    return 0


def main() -> int:
    """Returns the exit code."""
    working_directory.enter()
    arguments, flags = split(sys.argv[1:])
    is_etcdctl = Path(sys.argv[0]).name == "etcdctl"
    if is_etcdctl and arguments[:2] != ["snapshot", "restore"]:
        from kvorum.ctl.launcher import launch

        return launch()
    try:
        return _etcdutl(arguments, flags, _GLOBAL | _CLIENT if is_etcdctl else _GLOBAL)
    except Failure as failure:
        print(f"Error: {failure}", file=sys.stderr)
        return failure.code
    except KeyboardInterrupt:
        return INTERRUPTED


if __name__ == "__main__":
    sys.exit(main())
