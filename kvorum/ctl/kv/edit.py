"""The command edit: changes one value in the user's editor.

The copy is in the user's state directory, which outlives a reboot. It is deleted only when the cluster has
acknowledged the write, or when it has no changes. So no crash, conflict or outage loses an edit.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import click

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import run
from kvorum._shared.overview.addresses import is_etcd
from kvorum._shared.printable import printable
from kvorum.ctl.base import advice, plans
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Settings, with_settings
from kvorum.ctl.base.parameter_types import Bytes
from kvorum.ctl.kv import editing
from kvorum.sync.client import Client
from kvorum.undo.revisions import Revisions
from kvorum.undo.selection import Selection


@click.command("edit", cls=Command, short_help="Opens the value of a key in your editor")
@click.argument("name", type=Bytes(), metavar="KEY")
@with_settings
def edit(settings: Settings, name: bytes) -> None:
    """Opens the value of KEY in $VISUAL or $EDITOR, and saves it unless somebody else has changed the key meanwhile. A
    missing key is created.

    The key keeps its lease. If the value had no final newline, the one that an editor adds is removed. If the value
    cannot be saved, it stays in a file, which the error names.
    """
    settings.ignore_format()
    editor = _editor()
    with settings.connected() as client:
        before = next(iter(client.get_response(name).kvs), pb.KeyValue(key=name))
        _check_permission(client, before)
        offers_undo = sys.stderr.isatty() and not is_etcd(client.hello())
        copy = _write_copy(before)
        status, was_interrupted = _run_editor(editor, copy)
        value = _read_copy(copy, before.value)
        if value == before.value:
            # The editor has failed without saving. Keep the directory if it has left a file there, such as a swap file.
            if status and any(file != copy for file in copy.parent.iterdir()):
                kept = f"The editor's own files, which may have your text, are kept in {copy.parent}"
                raise Failure(Exit.ERROR, f"the editor ({editor}) exited with {status}. {kept}")
            shutil.rmtree(copy.parent)
            if status:
                raise Failure(Exit.ERROR, f"the editor ({editor}) exited with {status}, and nothing was changed")
            if was_interrupted:
                raise Failure(Exit.INTERRUPTED, "the edit was interrupted, and nothing was changed")
            print("Nothing was changed. (An editor with its own window needs a flag such as --wait.)", file=sys.stderr)
            return
        try:
            if status:
                raise Failure(Exit.ERROR, f"the editor ({editor}) exited with {status}")
            revision = run(client, editing.save(name, value, before.mod_revision))
        except (Failure, errors.KvorumError) as error:
            doubt = " It may have been saved." if isinstance(error, errors.Ambiguous) else ""
            # The suggested `put --ignore-lease` would fail for a key that has been deleted.
            is_gone = isinstance(error, editing.Changed) and not error.revision
            keep_lease = bool(before.lease) and not is_gone
            raise Failure(Exit.ERROR, f"{error.text}.{doubt}\n{_keep_edit(copy, value, name, keep_lease)}") from None
        except KeyboardInterrupt:
            print(
                f"\nInterrupted. It may have been saved.\n{_keep_edit(copy, value, name, bool(before.lease))}",
                file=sys.stderr,
            )
            raise
    shutil.rmtree(copy.parent)
    print("OK")
    if offers_undo:
        command = plans.revert_command(
            Revisions.of(revision), Selection(name, exact=True), has_leases=bool(before.lease)
        )
        print(f"To revert this, run:\n  {command}", file=sys.stderr)


def _editor() -> str:
    for variable in "VISUAL", "EDITOR":
        if editor := os.environ.get(variable, "").strip():
            return editor
    if sys.stdin is not None and sys.stdin.isatty():
        for editor in "editor", "vi", "nano":
            if shutil.which(editor):
                return editor
    raise Failure(Exit.ERROR, "no editor is set: name one in the variable EDITOR, as in `export EDITOR=nano`")


def _check_permission(client: Client, kv: pb.KeyValue) -> None:
    """Raise Failure if the user may not write the key, so that this shows before anything is typed.

    The cluster checks the permissions of a transaction's failure branch, but without comparisons does not run it.
    """
    try:
        client.transaction(failure=[txn.put(kv.key, b"")])
    except errors.PermissionDenied as error:
        raise Failure(Exit.ERROR, f'{error.text}: the user may not write "{printable(kv.key, 1000)}"') from None


def _write_copy(kv: pb.KeyValue) -> Path:
    """Write the value to a new file for the editor, and return its path.

    The file is named after the part of the key after its last slash, so that editors can choose the syntax by it.
    """
    name = re.sub(r"[^\w.-]", "_", printable(kv.key.rpartition(b"/")[2][-60:]), flags=re.ASCII).lstrip(".-")
    home = plans.state_directory()
    try:
        home.mkdir(mode=0o700, parents=True, exist_ok=True)
        copy = Path(tempfile.mkdtemp(prefix="edit-", dir=home), name or "value")
        copy.write_bytes(kv.value)
    except OSError as error:
        raise Failure(Exit.IO, f"cannot write to {home}: {error.strerror}. XDG_STATE_HOME selects its place") from None
    return copy


def _run_editor(editor: str, copy: Path) -> tuple[int, bool]:
    """Run the editor on the copy. Returns its exit code, and whether SIGINT has arrived meanwhile.

    As in git, the shell splits `editor` into words. Ctrl-C goes to the editor, and does not stop kvorumctl. SIGTERM
    and SIGHUP stop only kvorumctl, because the editor may have unsaved text.
    """
    command = [editor, str(copy)] if shutil.which(editor) else ["sh", "-c", f'{editor} "$@"', "sh", str(copy)]
    interrupts: list[int] = []
    handler = signal.signal(signal.SIGINT, lambda number, _: interrupts.append(number))
    try:
        status = subprocess.Popen(command).wait()  # run() would kill the editor at an interrupt
    except KeyboardInterrupt:
        print(f"\nInterrupted. The key is unchanged, and the editor's file is kept: {copy}", file=sys.stderr)
        raise
    except OSError as error:
        shutil.rmtree(copy.parent)
        raise Failure(Exit.IO, f"cannot start the editor ({editor}): {error.strerror}") from None
    finally:
        signal.signal(signal.SIGINT, handler)
    return status, bool(interrupts)


def _read_copy(copy: Path, original: bytes) -> bytes:
    """The edited value. If `original` had no final newline, the one that the editor has added is removed."""
    try:
        value = copy.read_bytes()
    except OSError as error:
        raise Failure(Exit.IO, f"cannot read {copy}: {error.strerror}. Nothing was changed") from None
    if original.endswith(b"\n") or not value.endswith(b"\n"):
        return value
    if value.endswith(b"\r\n") and not original.endswith(b"\r"):
        return value[:-2]
    return value[:-1]


def _keep_edit(copy: Path, value: bytes, key: bytes, keep_lease: bool) -> str:
    """Prepare the file of an edit that was not saved, and return a message with the `put` command that stores it.

    That command stores the file as it is, so the file is truncated to `value`, without a newline that the editor added.
    """
    os.truncate(copy, len(value))
    flags = ["--ignore-lease"] if keep_lease else []
    put: list[str | bytes] = ["put", *flags, "--", key]
    command = f"{advice.command(*put)} < {advice.quoted(str(copy))}" if value else advice.command(*put, "")
    return f"Your edit is kept in {copy}. To store it in place of the present value, run:\n  {command}"
