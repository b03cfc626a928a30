"""Executes the steps that move, restore and save a member's data. None deletes data."""

from __future__ import annotations

import json
import os
import shutil
import tarfile
import time
from typing import Any

from ansible_collections.kvorum.cluster.plugins.module_utils import member
from ansible_collections.kvorum.cluster.plugins.module_utils.system import (
    AGENT,
    BIN,
    CONFIG,
    HOME,
    MEMBER,
    RUN,
    STAGED,
    TIMER,
    Failure,
    as_member,
    attempt,
    ctl_variables,
    path_of,
    run,
    settings,
    sync,
    write,
)

Json = dict[str, Any]
_STAGING = os.path.dirname(STAGED)
_BACKUP = f"{_STAGING}/backup"
_KEY = "/run/kvorum-restore.key"
_FORCING = f"/run/systemd/system/{MEMBER}.d/force-new-cluster.conf"
_RESERVE_BYTES = 1 << 30
"""A snapshot leaves this much to the member."""


def set_aside(request: Json, step: Json) -> str:
    run("systemctl", "disable", "--now", MEMBER)
    return "".join(map(_move, step["directories"]))


def _move(directory: str) -> str:
    """Rename it. The content of a mount point goes into its lost+found instead, which a member ignores.

    There member.json goes last, so an interrupted move is seen as data and repeated, with the same name.
    """
    real = os.path.realpath(directory)
    names = sorted(set(os.listdir(real)) - {"lost+found"}, key="member.json".__eq__) if os.path.isdir(real) else []
    if not names:
        return ""
    if not os.path.ismount(real):
        target = real + time.strftime(".removed-%Y%m%dT%H%M%SZ", time.gmtime())
        os.rename(real, target)
        run("install", "-d", "-m", "700", "-o", "kvorum", "-g", "kvorum", real)  # a link may lead here
    else:
        changed = time.gmtime(os.lstat(f"{real}/{names[-1]}").st_ctime)
        target = real + time.strftime("/lost+found/removed-%Y%m%dT%H%M%SZ", changed)
        os.makedirs(target, 0o700, exist_ok=True)
        for name in names:
            if os.path.lexists(f"{target}/{name}"):
                raise Failure(f"{target}/{name} exists already: move {target} away")
            os.rename(f"{real}/{name}", f"{target}/{name}")
        sync(real)
    sync(os.path.dirname(target))
    return f"The former data is in {target}\n"


def pack(path: str, target: str) -> None:
    """Copy a snapshot to `target`, or pack an archive. Its parts go in the order in which they refer to each other."""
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


def stage(request: Json, step: Json) -> None:
    shutil.rmtree(_STAGING, ignore_errors=True)
    os.makedirs(_STAGING, 0o700)
    if step["location"]:
        done = as_member(f"{BIN}/kvorumctl", "backup", "list", "-w", "json", step["location"], **step["environment"])
        if not done.stdout or not json.loads(done.stdout)["chains"]:  # it also fails for damage to other points
            raise Failure(done.stderr[-2000:].strip() or "it has no snapshot")
    elif request["is_archive"]:
        with tarfile.open(request["file"]) as packed:
            packed.extraction_filter = lambda entry, _: entry  # the controller has packed it
            packed.extractall(_BACKUP)
    else:
        shutil.move(request["file"], _BACKUP)
    run("chown", "-R", "kvorum:kvorum", _STAGING)
    run("sync", "-f", _STAGING)
    write(STAGED, step["id"] + "\n")


def restore(request: Json, step: Json) -> str:
    """`kvorum snapshot restore` leaves a complete member or none, and repeats an interrupted restore."""
    member.configure(request, step)
    config, output = settings(), ""
    data_dir = path_of(config.get("data-dir")) or f"{HOME}/{config['name']}.kvorum"
    if config.get("wal-dir") and not os.path.exists(f"{data_dir}/member.json.restoring"):
        output = _move(path_of(config["wal-dir"]))  # it may have outlived the data directory
    for unit in (TIMER, AGENT):
        write(f"{RUN}/{unit}", "")
    command = [f"{BIN}/kvorum", "snapshot", "restore", step["location"] or _BACKUP, "--config-file", CONFIG]
    try:
        if step["key"]:
            write(_KEY, step["key"], 0o600, "kvorum", "kvorum")
            command.append(f"--age-identity={_KEY}")
        done = as_member(*command, *step["flags"], **step["environment"])
    finally:
        write(_KEY, None)
    if done.returncode:
        raise Failure(f"{done.stderr[-2000:].strip()}\nRemove the cause, and run the same command again")
    shutil.rmtree(_STAGING)
    return output


def force(request: Json, step: Json) -> None:
    """The setting lasts for one start. It is in /run, so not even a crash of the host leaves it behind."""
    member.configure(request, step)
    write(_FORCING, "[Service]\nEnvironment=KVORUM_FORCE_NEW_CLUSTER=true\n")
    try:
        run("systemctl", "daemon-reload")
        member.start(request, {"quorum": True})
    finally:
        write(_FORCING, None)
        run("systemctl", "daemon-reload")
    write(**step["mark"])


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
