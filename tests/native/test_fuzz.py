"""The fuzzer's own test: it finds what it is there to find. The long run belongs to `make fuzz`."""

from __future__ import annotations

import functools
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from native.build import C_FILES, INCLUDE_DIRS
from tests.seeds import FUZZ_SECONDS, open_ended

from . import fuzz

pytestmark = pytest.mark.integration

ROOT = Path(__file__).parents[2]

MAIN = """
#include <stdint.h>
#include <stdio.h>
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
int main(int count, char **names) {
    static uint8_t bytes[1 << 18];
    for (int i = 1; i < count; i++) {
        FILE *file = fopen(names[i], "rb");
        size_t size = fread(bytes, 1, sizeof bytes, file);
        fclose(file);
        for (int how = 0; how < 8; how++) {
            bytes[0] = (uint8_t)(bytes[0] / 8 * 8 + how);
            LLVMFuzzerTestOneInput(bytes, size);
        }
    }
}
"""


SANITIZERS = ["-fsanitize=address,undefined", "-fno-sanitize-recover=all"]
FLAGS = ["-std=gnu2x", *(f"-I{folder}" for folder in INCLUDE_DIRS), "-O0", "-g1", "-rdynamic", *SANITIZERS]


def compiled(source: Path, into: Path) -> Path:
    """Its object file."""
    made = into / f"{source.stem}.o"
    subprocess.run(["gcc", *FLAGS, "-c", "-o", made, source], cwd=ROOT, check=True)
    return made


@pytest.fixture(scope="module")
def objects(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], dict[str, Path]]:
    """The object files of a target by their sources, made once, with a main() that reads files."""

    @functools.cache
    def of(name: str) -> dict[str, Path]:
        into = tmp_path_factory.mktemp(name)
        (into / "main.c").write_text(MAIN)
        sources = {source: ROOT / C_FILES[source] for source in fuzz.TARGETS[name].sources}
        return {source: compiled(path, into) for source, path in {**sources, "main.c": into / "main.c"}.items()}

    return of


@pytest.mark.soak(except_every=6)
@pytest.mark.parametrize(
    ("name", "source", "line", "error", "told"),
    [
        (
            "wal",
            "wal_read.c",
            "scan->places[scan->place_count++] = record->offset;",
            "scan->places[scan->place_count++] = 0;",
            "not so: at > above",
        ),
        ("scanner", "scanner.c", "length > (uint64_t)(s->end - s->at)", "length > 1 << 20", "heap-buffer-overflow"),
        ("scanner", "scanner.c", "if (room - n < SCAN_NUMBERS) return -2;", "", "heap-buffer-overflow"),
        ("edge", "edge_grpc.c", "edge_call_hold(c, -(int64_t)c->room);", "", "not so: after.connections == 0"),
        ("edge", "edge_grpc.c", "if (n && !edge_call_grow(c, n, c->want)) return;", "", "runtime error"),
        ("zmtp", "zmtp_read.c", "size > z->limits.message_max - c->message_bytes", "false", "not so: parts[i].size"),
        ("edge", "edge_answer.c", "if (--s->references == 0) edge_release(e, s);", "--s->references;", "LeakSanitizer"),
    ],
)
def test_the_target_reads_every_seed_and_notices_a_reader_that_errs(
    tmp_path: Path,
    objects: Callable[[str], dict[str, Path]],
    name: str,
    source: str,
    line: str,
    error: str,
    told: str,
) -> None:
    """Built with gcc and a main() that reads files, so that it is checked where there is no clang.

    Then once more with a reader that is wrong in one place: a fuzzer that can't fail would be none.
    """
    target = fuzz.TARGETS[name]
    corpus = tmp_path / "corpus"
    corpus.mkdir()
    target.write_seeds(corpus)
    seeds = sorted(corpus.iterdir())
    assert len(seeds) > 5
    reader = (ROOT / C_FILES[source]).read_text()
    wrong = reader.replace(line, error)
    assert wrong != reader
    (tmp_path / "wrong.c").write_text(wrong)
    outcomes = []
    for parts in (objects(name), objects(name) | {source: compiled(tmp_path / "wrong.c", tmp_path)}):
        program = tmp_path / "target"
        libraries = [f"-l{library}" for library in target.libraries]
        subprocess.run(["gcc", *FLAGS, "-o", program, *parts.values(), *libraries], check=True)
        outcomes.append(subprocess.run([program, *seeds], capture_output=True, text=True, check=False))
    right, erring = outcomes
    assert (right.returncode, right.stderr) == (0, "")
    assert erring.returncode != 0
    assert told in erring.stderr


@open_ended
@pytest.mark.parametrize("target", fuzz.TARGETS)
def test_fuzzing_finds_nothing(target: str, record_property: Callable[[str, object], None]) -> None:
    """WAL records, batches, and the bytes of clients. The targets share one core's time."""
    seconds = str(max(int(FUZZ_SECONDS / len(fuzz.TARGETS)), 1))
    command = [sys.executable, "-m", "tests.native.fuzz", target, "--seconds", seconds]
    done = subprocess.run(command, cwd=ROOT, stderr=subprocess.PIPE, text=True, check=False)
    print(done.stderr)
    if done.returncode == fuzz.MISSING:
        pytest.skip("no clang with libFuzzer here")
    assert done.returncode == 0
    executed = re.search(r"number_of_executed_units: (\d+)", done.stderr)
    record_property("inputs", int(executed[1]) if executed else 0)
