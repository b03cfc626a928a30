"""C under gcc's sanitizers: wal_test.c, for threads too; the other parts as their own tests use them."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from native.build import BUILDERS
from tests.native import builds

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[2]
SOURCES = sorted((ROOT / "native/src/wal").glob("*.c"))
BUILDS = {
    "memory": ["-fsanitize=address,undefined", "-fno-sanitize-recover=all"],
    "threads": ["-fsanitize=thread"],
}


LEVEL = "-O0"
"""With the sanitizers, optimization makes a build several times slower, and removes accesses that they would check."""


@pytest.mark.parametrize("build", BUILDS)
def test_the_c_tests_pass_under_sanitizers(tmp_path: Path, build: str) -> None:
    """The shipped code, with every warning an error: no sanitizer reports anything, and nothing is leaked."""
    flags = ["-std=gnu2x", LEVEL, "-g1", "-Wall", "-Wextra", "-Werror", "-fno-omit-frame-pointer", *BUILDS[build]]
    sources = ["tests/native/wal_test.c", *SOURCES]

    def make(folder: Path) -> None:
        subprocess.run(["gcc", *flags, "-o", folder / "wal_test", *sources, "-pthread"], cwd=ROOT, check=True)

    program = builds.kept(f"sanitized-wal-{build}", __file__, make) / "wal_test"
    environment = os.environ | {"ASAN_OPTIONS": "detect_leaks=1", "TSAN_OPTIONS": "halt_on_error=1"}
    done = subprocess.run([program, tmp_path, "7"], capture_output=True, text=True, env=environment, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "ok\n", "")


SUITES = {
    "edge": ("edge", ["test_edge*.py", "test_origin.py", "test_relay.py", "test_tls_trust.py"]),
    "zmtp": ("poller", ["test_zmtp*.py", "test_poller.py", "test_tls_trust.py"]),
    "fast path": ("fast_path", ["test_fast_path.py", "test_scanner.py", "test_call_*.py"]),
}
"""The extensions that parse network input, and the patterns of their test files."""


def runtime(name: str) -> str | None:
    """gcc's library of a sanitizer, to be loaded before Python."""
    done = subprocess.run(["gcc", f"-print-file-name={name}"], capture_output=True, text=True, check=True)
    return done.stdout.strip() if Path(done.stdout.strip()).is_absolute() else None


def sanitized(part: str) -> Path:
    """The file of the extension `part`, built with the sanitizers."""

    def make(folder: Path) -> None:
        shutil.copytree(ROOT / "native/src", folder / "native/src")
        for name in ("__init__.py", "build.py"):
            shutil.copy(ROOT / "native" / name, folder / "native")
        flags = [LEVEL, "-g1", "-Werror", "-fno-omit-frame-pointer", *BUILDS["memory"]]
        build = f"from native import build; build.FLAGS += {flags}; build.BUILDERS = (build.{part}_ffi,); build.main()"
        # build.FLAGS override $CFLAGS, which only replaces Python's own flags here.
        environment = os.environ | {"CFLAGS": LEVEL, "LDFLAGS": "-fsanitize=address,undefined"}
        subprocess.run([sys.executable, "-c", build], cwd=folder, env=environment, check=True)

    (module,) = builds.kept(f"sanitized-{part}", __file__, make).glob("native/*.so")
    assert all(name in module.read_bytes() for name in (b"__asan_report", b"__ubsan_handle"))
    return module


def passes_its_tests(part: str, tests: list[str], marks: str, tmp_path: Path) -> None:
    """The extension `part` built with the sanitizers, and these tests once more, in a copy of what they need.

    Leaks are looked for by the fuzzer's target: Python has too many of its own.
    """
    leave_out = shutil.ignore_patterns("*.so", "src", "compiled", "*.pyc.*")
    for name in ("native", "tests/native"):
        shutil.copytree(ROOT / name, tmp_path / name, ignore=leave_out)
    for path in (ROOT / "tests").iterdir():
        if path.is_file():
            shutil.copy(path, tmp_path / "tests")
        elif path.name not in ("native", "__pycache__"):
            (tmp_path / "tests" / path.name).symlink_to(path)
    for module in (ROOT / "native").glob("_*.so"):
        if not module.name.startswith(f"_{part}"):
            shutil.copy(module, tmp_path / "native")
    shutil.copy(sanitized(part), tmp_path / "native")
    loaded = runtime("libasan.so")
    assert loaded, "gcc has no libasan"
    # Freed memory waits in a quarantine, 256 MiB unless told, which the tests that measure memory would count.
    options = "detect_leaks=0:abort_on_error=0:quarantine_size_mb=16:malloc_context_size=5"
    environment = os.environ | {"LD_PRELOAD": loaded, "ASAN_OPTIONS": options, "PYTHONMALLOC": "malloc"}
    environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    paths = [f"tests/native/{name}" for name in tests]
    command = [sys.executable, "-m", "pytest", "-q", "-m", f"{marks} and not fuzz", "-p", "no:cacheprovider"]
    command += ["--durations=8", "--rootdir", str(tmp_path), *paths]
    check = f"import native._{part} as module; print(module.__file__)"
    found = subprocess.run([sys.executable, "-c", check], cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert found.stdout.startswith(str(tmp_path)), found
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    print(done.stdout[-2000:])
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-5000:]


@pytest.mark.parametrize(
    "marks",
    [
        pytest.param("not soak and not integration", id="quick"),
        pytest.param("not soak", id="all", marks=pytest.mark.soak),
    ],
)
@pytest.mark.parametrize("suite", SUITES)
def test_the_extension_passes_its_tests_under_sanitizers(tmp_path: Path, suite: str, marks: str) -> None:
    part, patterns = SUITES[suite]
    files = [sorted(path.name for path in Path(__file__).parent.glob(pattern)) for pattern in patterns]
    assert all(files)
    passes_its_tests(part, [name for names in files for name in names], marks, tmp_path)


def test_every_extension_is_sanitized() -> None:
    parts = {"wal", *(part for part, _ in SUITES.values())}
    assert {builder.__name__ for builder in BUILDERS} == {f"{part}_ffi" for part in parts}
