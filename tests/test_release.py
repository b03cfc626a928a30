"""The parts of the release tree (ops/release/) that need no build. tests/system/operations/ runs the packages."""

import json
import os
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from cluster.deploy import packages
from cluster.deploy.steps import Refusal
from ops.release import binaries, places, tarball

pytestmark = pytest.mark.integration

PACKAGE = {"name": "1.2.3-abc", "version": "1.2.3", "architecture": "amd64", "glibc": "2.28", "formats": {}}


@pytest.fixture(scope="module")
def tree(tmp_path_factory):
    """Its python prints its arguments. The launcher has the sanitizers, and a search path as a bad build would."""
    root = tmp_path_factory.mktemp("a tree")
    (root / "bin").mkdir()
    (root / "libexec").mkdir()
    flags = ["-std=gnu2x", "-O2", "-Wall", "-Wextra", "-Werror", "-fsanitize=address,undefined", "-Wl,-rpath,/build"]
    subprocess.run(["gcc", *flags, places.HERE / "launcher.c", "-o", root / "bin/kvorum"], check=True)
    (root / "libexec/python").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (root / "libexec/python").chmod(0o755)
    (root / "release.json").write_text(json.dumps(PACKAGE))
    return root


def test_the_launcher_finds_its_tree_through_links(tree, tmp_path):
    (tmp_path / "current").symlink_to(tree)
    (tmp_path / "other-name").symlink_to("current/bin/kvorum")
    printed = subprocess.check_output([tmp_path / "other-name", "a b", "", "-c"], text=True)
    assert printed.split("\n") == ["-I", f"{tree}/libexec/kvorum", "a b", "", "-c", ""]


def test_a_copied_launcher_says_what_is_missing(tree, tmp_path):
    (tmp_path / "kvorum").write_bytes((tree / "bin/kvorum").read_bytes())
    (tmp_path / "kvorum").chmod(0o755)
    done = subprocess.run([tmp_path / "kvorum"], capture_output=True, text=True, env={"ASAN_OPTIONS": "detect_leaks=0"})
    assert (done.returncode, "link to it instead" in done.stderr) == (71, True)


def test_a_binary_that_needs_more_than_an_old_glibc_is_found(tree, monkeypatch):
    monkeypatch.setattr(binaries, "GLIBC", (2, 1))
    found = "\n".join(binaries.problems(binaries.below(tree), set()))
    for problem in ("needs glibc 2.", "needs libasan", "looks for libraries in /build"):
        assert problem in found
    assert "libc.so" not in found


def test_the_archive_depends_only_on_the_files_and_describes_itself(tree, tmp_path, monkeypatch):
    monkeypatch.setenv("SOURCE_DATE_EPOCH", "1000000000")
    first, second = tmp_path / "first.tar.gz", tmp_path / "second.tar.gz"
    tarball.write(tree, first, "kvorum")
    os.utime(tree / "libexec/python", (1, 1))
    tarball.write(tree, second, "kvorum")
    assert first.read_bytes() == second.read_bytes()
    found = packages.inspect(str(first))
    assert (found.version, found.architecture, found.glibc, found.programs) == ("1.2.3", "amd64", "2.28", ())


def test_other_files_are_no_packages(tmp_path):
    with tarfile.open(tmp_path / "other.tar.gz", "w:gz") as archive:
        archive.add(__file__, "kvorum/README")
    contents = [b"", b"text", b"!<arch>\nx", (tmp_path / "other.tar.gz").read_bytes()]
    for content in (*contents, contents[-1][:50]):
        (tmp_path / "package").write_bytes(content)
        with pytest.raises(Refusal, match="make dist"):
            packages.inspect(str(tmp_path / "package"))


def test_the_planner_needs_nothing_compiled():
    program = (
        "import sys, cluster.cli.main, cluster.cli.deploy; print([name for name in sys.modules if 'native' in name])"
    )
    assert subprocess.check_output([sys.executable, "-c", program], cwd=Path(__file__).parents[1]) == b"[]\n"
