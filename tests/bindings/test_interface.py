"""The Node and Java clients still have the newest release's names and signatures, and every addition is recorded.

After a deliberate addition, run `python -m tests.bindings.interface`.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.bindings import interface
from tests.bindings.programs import JAVA, NODE, require
from tests.releases.compatibility import FOLDERS, PRESENT, RELEASE, recorded


@pytest.mark.parametrize("language", ["node", "java"])
def test_nothing_recorded_is_missing_and_every_addition_is_recorded(language: str) -> None:
    require(language)
    present = interface.observe(language)
    for folder in FOLDERS:
        assert interface.missing(folder, language, present) == [], folder
    assert sorted(present - recorded(PRESENT, language)) == []


def replace(path: Path, old: bytes, new: bytes) -> None:
    assert old in path.read_bytes()
    path.write_bytes(path.read_bytes().replace(old, new))


@pytest.mark.soak
def test_breaking_changes_of_the_node_client_are_found(tmp_path: Path) -> None:
    require("node")
    build = shutil.copytree(NODE / "build" / "src", tmp_path / "src")
    replace(build / "lock.d.ts", b"release()", b"unlock()")
    replace(build / "lock.d.ts", b"token: number", b"token: bigint")
    replace(build / "txn.d.ts", b"commit(options?", b"commit(options")
    replace(build / "index.js", b"between", b"within")
    replace(build / "client.d.ts", b"close()", b"close(force?: boolean)")  # compatible
    assert interface.missing(RELEASE, "node", interface.node(build)) == [
        "Lock.release(): Promise<boolean>",
        "Lock.token: number",
        "Txn.commit(): Promise<TxnResult>",
        "between exists at run time",
    ]


@pytest.mark.soak
def test_breaking_changes_of_the_java_client_are_found(tmp_path: Path) -> None:
    require("java")
    classes = shutil.copytree(JAVA / "target/classes/io/kvorum", tmp_path / "c", ignore=shutil.ignore_patterns("proto"))
    (classes / "AmbiguousException.class").unlink()
    replace(classes / "Lock.class", b"token", b"fence")
    replace(classes / "CompactedException.class", b"()J", b"()I")  # returns int instead of long
    assert interface.missing(RELEASE, "java", interface.java(classes)) == [
        "io.kvorum.AmbiguousException: public final class io.kvorum.AmbiguousException"
        " extends io.kvorum.KvorumException",
        "io.kvorum.CompactedException: public long compactRevision()",
        "io.kvorum.Lock: public long token()",
    ]
