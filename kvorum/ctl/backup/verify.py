"""The `backup verify` command. Only the node's package can build a store, so `kvorum snapshot verify` does the work."""

from __future__ import annotations

import json
import subprocess
import tempfile
from typing import Any

import click

from kvorum._client.program import find_server
from kvorum.ctl.backup.options import identity_option
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.base.options import Command, Settings, with_settings


@click.command("verify", cls=Command, short_help="Restores an archive into a temporary directory and compares hashes")
@click.argument("archive")
@identity_option
@click.option(
    "--temp-dir",
    type=click.Path(exists=True, file_okay=False, writable=True),
    help="Restore in this directory (default: $TMPDIR or /tmp). It needs space for a snapshot and the store.",
)
@with_settings
def verify(settings: Settings, archive: str, age_identity: tuple[str, ...], temp_dir: str | None) -> None:
    """Checks every file of ARCHIVE, restores each snapshot with its changes, and compares the result with the hashes
    that the agent recorded in the cluster. Fails on any fault. Needs the `kvorum` command, but no cluster."""
    printer = settings.printer()
    printer.refuse("fields", "protobuf", "table")
    report = _report([*(f"--age-identity={path}" for path in age_identity), "--", archive], temp_dir)
    if printer.format == "json":
        print(json.dumps(report, separators=(",", ":")))
    else:
        _print(report)
    if not report["hashes_compared"]:
        warn("there was no recorded hash to compare, so the restored data was not checked against the cluster's")
    if report["faults"]:
        raise Failure(Exit.ERROR, f"{archive} is damaged")


def _report(arguments: list[str], temp_dir: str | None) -> dict[str, Any]:
    """Run `kvorum snapshot verify` with these arguments, and return the JSON report that it prints."""
    program = find_server()
    if program is None:
        raise Failure(Exit.ERROR, "backup verify needs the `kvorum` command: install the package kvorum-server")
    try:
        # Both processes remove the decrypted data, so that it goes even if one of them is killed. A starting node of
        # release 89e0005 would remove an empty directory whose name begins with "kvorum-".
        with tempfile.TemporaryDirectory(prefix="kvorum.verify-", dir=temp_dir) as scratch:
            command = [program, "snapshot", "verify", f"--temp-dir={scratch}", *arguments]
            # An identity file can be an inherited descriptor, such as the /dev/fd/63 of <(age --decrypt FILE).
            with subprocess.Popen(command, stdout=subprocess.PIPE, close_fds=False) as child:
                try:
                    output = child.communicate()[0]
                finally:
                    child.terminate()
                    child.wait()
    except OSError as error:
        raise Failure(Exit.IO, str(error)) from None
    if not output:
        raise Failure(Exit.ERROR, f"the archive was not verified: {program} exited with code {child.returncode}")
    report: dict[str, Any] = json.loads(output)
    return report


def _print(report: dict[str, Any]) -> None:
    for fault in report["faults"]:
        print(f"Fault: {fault}")
    print(f"Snapshots checked: {report['snapshots']}")
    print(f"Segments checked: {report['segments']}")
    last = f", the last at revision {report['last_hash_revision']}" if report["hashes_compared"] else ""
    print(f"Hashes compared: {report['hashes_compared']}{last}")
    if good := report["last_good"]:
        print(f"Last good point: revision {good['revision']} of {good['time']} (--to-point {good['point']})")
    conflicts = report["conflicts"]
    for conflict in conflicts:
        print(f"Conflict: {conflict}")
    if not report["faults"]:
        print("The archive is intact, but has histories that conflict." if conflicts else "The archive is intact.")
