"""Files, commands and systemd units of a host, and calls to its member."""

from __future__ import annotations

import contextlib
import grp
import json
import os
import pkgutil
import pwd
import re
import stat
import subprocess
import sys
from typing import Any

from ansible_collections.kvorum.cluster.plugins.module_utils import calls

Json = dict[str, Any]

ETC, HOME, BIN = "/etc/kvorum", "/var/lib/kvorum", "/opt/kvorum/bin"
CONFIG, MEMBER_KEY = f"{ETC}/kvorum.toml", f"{ETC}/member.key_secret"
RUN = "/run/kvorum-deploy"
"""Has a file for each unit that has yet to read its changed files. A boot rightly removes them."""
PREPARED = f"{HOME}/.restore/prepared"
STATE = "/var/lib/kvorum-deploy"
SET_ASIDE = f"{STATE}/set-aside.json"
"""Names the last recovery, and the directory with the data that it has replaced."""
MEMBER, TIMER, AGENT = "kvorum.service", "kvorum-backup.timer", "kvorum-continuous-backup.service"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
FILE_BYTES_MAX = 1 << 22


class Failure(Exception):
    """The text is for the operator, and contains no secret."""


def attempt(*command: str, stdin: str = "", **variables: str) -> subprocess.CompletedProcess[str]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("KVORUM", "ETCD"))}
    environment = inherited | {"PATH": PATH, "LC_ALL": "C.UTF-8", "DEBIAN_FRONTEND": "noninteractive"} | variables
    directory = HOME if os.path.isdir(HOME) else "/"  # as in the unit
    try:
        return subprocess.run(
            command, input=stdin, env=environment, cwd=directory, capture_output=True, errors="replace", check=False
        )
    except FileNotFoundError:
        return subprocess.CompletedProcess(command, 127, "", f"{command[0]} is not installed")


def as_member(*command: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """`attempt` it as the member's user."""
    ids = "--reuid=kvorum", "--regid=kvorum", "--init-groups"
    return attempt("setpriv", *ids, "--", *command, **{"HOME": HOME, "TMPDIR": HOME, **variables})


def run(*command: str, stdin: str = "", **variables: str) -> str:
    done = attempt(*command, stdin=stdin, **variables)
    if done.returncode:
        raise Failure(f"`{' '.join(command)}` has failed: {(done.stdout + done.stderr)[-2000:].strip()}")
    return done.stdout


def read(path: str) -> str | None:
    """None unless it is a file of a reasonable size."""
    if not os.path.isfile(path) or os.path.getsize(path) > FILE_BYTES_MAX:
        return None
    with open(path, "rb") as file:
        return file.read().decode(errors="surrogateescape")


def write(path: str, content: str | None, mode: int = 0o644, owner: str = "root", group: str = "root") -> None:
    """Replace or remove a file, atomically and durably. An existing file keeps its owner and mode."""
    target = path if content is None else os.path.realpath(path)
    directory, name = os.path.split(target)
    os.makedirs(directory, exist_ok=True)
    if content is None:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(target)
    else:
        if os.path.exists(target):
            old = os.stat(target)
            mode, ids = stat.S_IMODE(old.st_mode), (old.st_uid, old.st_gid)
        else:
            ids = pwd.getpwnam(owner).pw_uid, grp.getgrnam(group).gr_gid
        temporary = f"{directory}/.{name}.new"
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary)
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            os.fchown(file.fileno(), *ids)
            os.fchmod(file.fileno(), mode)
            file.write(content.encode(errors="surrogateescape"))
            file.flush()
            os.fsync(file.fileno())
        os.replace(temporary, target)
    sync(directory)


def sync(directory: str) -> None:
    descriptor = os.open(directory, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def units(*names: str) -> dict[str, dict[str, str]]:
    """The properties of these units."""
    wanted = "LoadState,ActiveState,SubState,Result,NRestarts,UnitFileState,ExecMainStatus"
    wanted += ",ExecStart,Environment,EnvironmentFiles,ControlGroup,MainPID,StatusText"
    blocks = attempt("systemctl", "show", f"--property={wanted}", *names).stdout.split("\n\n")
    found = [dict(line.split("=", 1) for line in block.splitlines() if "=" in line) for block in blocks]
    return {name: found[index] if index < len(found) else {} for index, name in enumerate(names)}


def state(unit: str) -> str:
    return str(units(unit)[unit].get("ActiveState"))


def is_restarting(properties: dict[str, str]) -> bool:
    """systemd calls a service that it keeps restarting "activating"."""
    return properties.get("SubState", "").startswith("auto-restart")


def listening_ports() -> dict[str, int]:
    """By the inodes of their sockets."""
    rows = [row.split() for table in ("tcp", "tcp6") for row in (read(f"/proc/net/{table}") or "").splitlines()[1:]]
    return {row[9]: int(row[1].rpartition(":")[2], 16) for row in rows if row[3] == "0A"}


def log(unit: str) -> str:
    lines = attempt("journalctl", "--unit", unit, "--lines=12", "--output=cat", "--no-pager").stdout
    return f"The end of `journalctl -u {unit}`:\n{lines}"


def settings() -> Json:
    """Those of the configuration file. The planner reports a damaged one. The host's Python may lack tomllib."""
    python = f"{BIN}/python" if os.path.exists(f"{BIN}/python") else sys.executable
    program = "import json, sys, tomllib; json.dump(tomllib.loads(json.load(sys.stdin)), sys.stdout, default=str)"
    done = attempt(python, "-I", "-c", program, stdin=json.dumps((read(CONFIG) or "").removeprefix("\ufeff")))
    found: Json = json.loads(done.stdout) if done.returncode == 0 else {}
    return found


def path_of(value: object) -> str:
    return os.path.join(HOME, str(value)).rstrip("/") if value else ""


def _public_key(path: str) -> str:
    found = re.search(r"""public-key\s*=\s*["']?([^"'\s]{40})""", read(path) or "")
    return found[1] if found else ""


def access(request: Json) -> Json:
    """The arguments of a client that is root at this host's member."""
    config = settings()
    address = str(config.get("listen-native-url", "127.0.0.1:2381")).rpartition("//")[2].rstrip("/")
    found: Json = {"endpoints": re.sub(r"^(0\.0\.0\.0|\[::\])", "127.0.0.1", address)}
    if key := path_of(config.get("native-curve-secret-key")):
        directory = path_of(config.get("native-curve-allowed-keys"))
        allowed = (
            [_public_key(f"{directory}/{name}") for name in os.listdir(directory)] if os.path.isdir(directory) else []
        )
        if _public_key(MEMBER_KEY) and _public_key(MEMBER_KEY) in allowed:
            return found | {"curve_server_key": key, "curve_client_key": MEMBER_KEY}
        found |= {"curve_server_key": key, "curve_client_key": key}
    return found | ({"user": "root", "password": request["password"]} if request["password"] else {})


def ctl_variables(request: Json) -> dict[str, str]:
    return {f"KVORUMCTL_{name.upper()}": value for name, value in access(request).items()}


def call(request: Json, step: Json) -> Json:
    """Run calls.py with the member's own Python, which has the client library of its release."""
    source = pkgutil.get_data(calls.__name__.rpartition(".")[0], "calls.py")
    assert source is not None
    given = {"access": access(request), "step": step, "wait_seconds": request["wait_seconds"]}
    done = attempt(f"{BIN}/python", "-I", "-c", source.decode(), stdin=json.dumps(given))
    answer: Json = json.loads(done.stdout) if done.returncode == 0 else {"error": done.stderr[-2000:].strip()}
    return answer
