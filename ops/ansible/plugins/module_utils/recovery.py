"""Executes the steps that move, restore and save a member's data. None deletes data that has served."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import tarfile
import time
from collections.abc import Callable
from typing import Any

from ansible_collections.kvorum.cluster.plugins.module_utils import directories, member, packages, ports
from ansible_collections.kvorum.cluster.plugins.module_utils.system import (
    AGENT,
    BIN,
    HOME,
    MEMBER,
    PREPARED,
    RUN,
    SET_ASIDE,
    STATE,
    TIMER,
    Failure,
    as_member,
    attempt,
    ctl_variables,
    path_of,
    read,
    run,
    settings,
    write,
)

Json = dict[str, Any]
_STAGING = os.path.dirname(PREPARED)
_PLACES = f"{STATE}/prepared.json"
"""The directories beside which data is prepared: that of the WAL if it is separate, and then that of the data."""
_UPGRADE_SNAPSHOT = re.compile(r"before-upgrade-[0-9a-f]{12}\.db")
_RETENTION_SECONDS = 7 * 86400
_CLEARED = f"{_STAGING}/cleared"
"""Exists once a switch has set the former data aside, so what is in those directories from then on is the new data."""
_BACKUP = f"{_STAGING}/backup"
_KEY = "/run/kvorum-restore.key"
_FORCING = f"/run/systemd/system/{MEMBER}.d/force-new-cluster.conf"
_RESERVE_BYTES = 1 << 30
"""A snapshot leaves this much to the member."""


def set_aside(request: Json, step: Json) -> str:
    run("systemctl", "disable", "--now", MEMBER)
    output = ""
    for directory in step["directories"]:
        if names := directories.content(directory):
            # The file that moves last dates the name, so a repeated step continues with the same one.
            changed = time.gmtime(os.lstat(f"{directory}/{names[-1]}").st_ctime)
            target = directories.beside(directory, time.strftime("removed-%Y%m%dT%H%M%SZ", changed))
            directories.move(directory, target)
            output += f"The former data is in {target}\n"
    return output


def _is_separate(wal_dir: str, data_dir: str) -> bool:
    """Whether the WAL does not move with the data directory."""
    is_inside = os.path.realpath(wal_dir).startswith(os.path.realpath(data_dir) + "/") and not os.path.ismount(wal_dir)
    return bool(wal_dir) and not is_inside


def _keep_former(step: Json, transfer: Callable[[str, str], None]) -> str:
    """Move or copy the member's data to its place beside, where `wal` leads to its WAL, so that RESTORE can read it."""
    data_dir, wal_dir = step["former"]
    if not data_dir:
        return ""
    kept = directories.beside(data_dir, step["suffix"])
    if step.get("can_undo", True):
        write(SET_ASIDE, json.dumps({"recovery": step["mark"]["content"].strip(), "path": kept}))
    kept_wal = os.path.relpath(wal_dir or f"{data_dir}/wal", data_dir)
    if _is_separate(wal_dir, data_dir):
        transfer(wal_dir, kept_wal := directories.beside(wal_dir, step["suffix"]))
    transfer(data_dir, kept)
    if kept_wal != "wal" and not os.path.lexists(f"{kept}/wal"):
        os.symlink(kept_wal, f"{kept}/wal")
    return f"The former data is in {kept}\n"


def pack(path: str, target: str) -> None:
    """Copy a snapshot to `target`, export a data directory, or pack an archive, whose parts go in the order in which
    they refer to each other."""
    if os.path.exists(f"{path}/member.json"):
        _export(path, target)
        return
    if not os.path.isdir(path):
        shutil.copyfile(path, target)
        return
    with tarfile.open(target, "w") as packed:
        for part in ("archive.json", "heads", "snapshots", "changes", "hashes"):
            found = [os.path.join(folder, name) for folder, _, names in os.walk(f"{path}/{part}") for name in names]
            for file in sorted(found, key=lambda name: not name.endswith(".json")) or [f"{path}/{part}"]:
                try:
                    with open(file, "rb") as content:
                        packed.addfile(packed.gettarinfo(None, os.path.relpath(file, path), content), content)
                except (FileNotFoundError, IsADirectoryError):
                    continue  # it has expired meanwhile; the controller checks that the point is complete


def _export(data_dir: str, target: str) -> None:
    exported, command = f"{HOME}/.export.db", [f"{BIN}/kvorum", "export"]
    if "--whole-log" in run(*command, "--help"):  # from 0.5.0 on; earlier releases refuse a store that is behind
        command.append("--whole-log")
    if not os.path.exists(f"{data_dir}/wal") and (wal_dir := path_of(settings().get("wal-dir"))):
        command.append(f"--wal-dir={wal_dir}")
    write(exported, None)
    try:
        _run_as_member(*command, data_dir, exported)
        shutil.copyfile(exported, target)
    finally:
        write(exported, None)


def _run_as_member(*command: str, **variables: str) -> None:
    done = as_member(*command, **variables)
    if done.returncode:
        raise Failure(done.stderr[-2000:].strip())


def prepare(request: Json, step: Json) -> None:
    """The marker is removed first and written last, so an interrupted step is repeated from its beginning."""
    ports.require(step["urls"], listening=False)
    discard(request, step)
    try:
        with packages.unpacked(request) if step["unpack"] else contextlib.nullcontext() as package:
            _restore_beside(request, step, package.program if package else [f"{BIN}/kvorum"])
    except (Failure, OSError):
        discard(request, step)  # a member that serves may need the space
        raise
    finally:
        write(_KEY, None)
    shutil.rmtree(_STAGING)
    write(PREPARED, step["marker"])


def _restore_beside(request: Json, step: Json, program: list[str]) -> None:
    data_dir, wal_dir = step["data_dir"], step["wal_dir"]
    places = [wal_dir, data_dir] if _is_separate(wal_dir, data_dir) else [data_dir]
    write(_PLACES, json.dumps(places))
    for place in places:
        if not directories.content(place):
            directories.create(os.path.realpath(place))
        directories.create(directories.beside(place, "prepared"))
    prepared = directories.beside(data_dir, "prepared")
    flags = [f"--data-dir={prepared}"]
    if wal_dir in places:
        flags.append(f"--wal-dir={directories.beside(wal_dir, 'prepared')}")
    elif wal_dir:
        flags.append(f"--wal-dir={prepared}/{os.path.relpath(wal_dir, data_dir)}")
    member.check(step, *program, flags=flags)

    directories.create(_STAGING)
    write(config := f"{_STAGING}/kvorum.toml", step["config"])
    if step["key"]:
        write(_KEY, step["key"], 0o600, "kvorum", "kvorum")
        flags.append(f"--age-identity={_KEY}")
    source = step["location"] or _receive(request)
    command = [*program, "snapshot", "restore", source, "--config-file", config, *flags, *step["flags"]]
    _run_as_member(*command, **step["environment"])


def _receive(request: Json) -> str:
    """Make the backup that the controller has sent readable for the member's user."""
    if request["is_archive"]:
        with tarfile.open(request["sent_backup"]) as packed:
            packed.extraction_filter = lambda entry, _: entry  # the controller has packed it
            packed.extractall(_BACKUP)
    else:
        shutil.move(request["sent_backup"], _BACKUP)
    run("chown", "-R", "kvorum:kvorum", _BACKUP)
    return _BACKUP


def discard(request: Json, step: Json) -> None:
    write(PREPARED, None)
    prepared = [directories.beside(place, "prepared") for place in json.loads(read(_PLACES) or "[]")]
    for directory in filter(os.path.isdir, (*prepared, _STAGING)):
        shutil.rmtree(directory)
    write(_PLACES, None)


def switch(request: Json, step: Json) -> str:
    """The member is disabled first, so no boot starts it on partial data. Each part can be repeated."""
    if read(PREPARED) != step["marker"]:
        raise Failure("another run has replaced the prepared data: when that has ended, run the same command again")
    places, output = json.loads(read(_PLACES) or "[]"), ""
    is_cleared = os.path.exists(_CLEARED)
    if not is_cleared and not (
        places and all(directories.content(directories.beside(one, "prepared")) for one in places)
    ):
        discard(request, step)
        raise Failure("the prepared data has disappeared: run the same command again")
    for unit in (TIMER, AGENT):
        write(f"{RUN}/{unit}", "")
    run("systemctl", "disable", "--now", MEMBER)
    if not is_cleared:
        output = _keep_former(step, directories.move)
        for place in places:  # a WAL may have outlived its data directory
            directories.move(place, directories.beside(place, step["suffix"]))
        write(_CLEARED, "")
    write(**step["mark"])
    member.put_config(step)
    for place in places:
        directories.move(directories.beside(place, "prepared"), place)
    discard(request, step)
    return output


def force(request: Json, step: Json) -> str:
    """The settings last for one start. They are in /run, so not even a crash of the host leaves them behind."""
    member.check_and_install(request, step)
    run("systemctl", "disable", "--now", MEMBER)
    output = _keep_former(step, directories.copy)
    member.put_config(step)
    bump = f" KVORUM_FORCE_NEW_CLUSTER_BUMP_REVISION={step['bump']}" if step["bump"] else ""
    write(_FORCING, f"[Service]\nEnvironment=KVORUM_FORCE_NEW_CLUSTER=true{bump}\n")
    try:
        run("systemctl", "daemon-reload")
        member.start(request, {"quorum": True})
    finally:
        write(_FORCING, None)
        run("systemctl", "daemon-reload")
    write(**step["mark"])
    return output


def snapshot(request: Json, step: Json) -> None:
    directory = os.path.dirname(step["path"])
    run("install", "-d", "-m", "700", "-o", "kvorum", "-g", "kvorum", directory)
    free, needed = shutil.disk_usage(directory).free, step["size"] + _RESERVE_BYTES
    if free < needed:
        raise Failure(f"it needs {needed >> 20} MiB with the member's reserve, but {free >> 20} MiB are free")
    done = attempt(f"{BIN}/kvorumctl", "snapshot", "save", step["path"], **ctl_variables(request))
    if done.returncode:
        raise Failure(done.stderr[-2000:].strip())
    shutil.chown(step["path"], "kvorum", "kvorum")
    _expire_snapshots(directory)


def _expire_snapshots(directory: str) -> None:
    """Remove the snapshots of upgrades that are over a week old. `snapshot rotate` removes only its own. Call this when
    a new one is durable, so that a crash leaves at least that."""
    for name in filter(_UPGRADE_SNAPSHOT.fullmatch, os.listdir(directory)):
        path = os.path.join(directory, name)
        if time.time() - os.path.getmtime(path) > _RETENTION_SECONDS:
            os.unlink(path)
