"""Fuzz what reads bytes in C: `python -m tests.native.fuzz {wal,scanner,edge,zmtp} --seconds N`.

Builds the target (native/src/fuzz/) with clang's libFuzzer and its sanitizers, seeds it with what is usual (segments
that the writer made; batches of requests; connections of clients), and runs it. Ends with 0 if nothing was found, with
libFuzzer's code and the offending input's path if something was, and with 69 if this machine has no clang with
libFuzzer (on Debian: apt-get install clang libclang-rt-14-dev). Inputs that found new ways through the code are kept in
build/fuzz/ and used again the next time.
"""

from __future__ import annotations

import argparse
import random
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from kvorum import wire
from kvorum.wire import Kind, Method
from native.build import C_FILES, EDGE_SOURCES, INCLUDE_DIRS, ZMTP_SOURCES
from tests.native.wal_marks import remove_last_mark
from tests.support.zmtp import COMMAND, GREETING, MORE, frame, openings, ready

from .batches import some_batch
from .edges import connections
from .logs import build, random_calls

ROOT = Path(__file__).parents[2]
WORK = ROOT / "build" / "fuzz"
MISSING = 69  # EX_UNAVAILABLE
INPUT_BYTES_MAX = 6000


def compile_target(target: Target, program: Path) -> str | None:
    """Build it. Returns why that can't be done, None if it was."""
    if shutil.which("clang") is None:
        return "clang is not installed"
    sources = [*(f"-I{folder}" for folder in INCLUDE_DIRS), *(C_FILES[name] for name in target.sources)]
    flags = ["-std=gnu2x", "-O1", "-g", "-Wall", "-Wextra", "-Werror", "-fno-sanitize-recover=all", "-rdynamic"]
    libraries = [f"-l{name}" for name in target.libraries]
    command = ["clang", *flags, "-fsanitize=fuzzer,address,undefined", "-o", str(program), *sources, *libraries]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return f"clang can't build with libFuzzer:\n{done.stderr}" if done.returncode else None


def write_segments(corpus: Path) -> None:
    """Segments as they are written, whole, without their last mark, and in each of the target's ways of reading."""
    with tempfile.TemporaryDirectory() as scratch:
        for number in range(3):
            directory = Path(scratch) / str(number)
            build(directory, random_calls(random.Random(number), 25, data_max=60))
            paths = sorted(directory.glob("*.wal"))
            contents = [path.read_bytes() for path in paths]
            remove_last_mark(paths[-1])
            for i, content in enumerate([*contents, paths[-1].read_bytes()]):
                (corpus / f"seed-{number}-{i}").write_bytes(bytes([i * 3 % 8]) + content)


def write_batches(corpus: Path) -> None:
    """Batches of requests of every kind, most of them plain."""
    for seed in range(30):
        (corpus / f"seed-{seed}").write_bytes(bytes([1]) + some_batch(seed))
    put = wire.encode(Method.PUT, Kind.CALL, 0, 1, b"\x0a\x01k")
    (corpus / "seed-no-room").write_bytes(bytes([4]) + put)
    (corpus / "seed-too-long").write_bytes(bytes([1]) + put[:-2] + b"\x7fk")


def write_connections(corpus: Path) -> None:
    """What clients send, of HTTP/2 and of HTTP/1, in each of the target's ways of answering."""
    for seed, sent in enumerate(connections()):
        for choice in (0, 8, 16, 32, 128 + 4):
            (corpus / f"seed-{seed}-{choice}").write_bytes(bytes([choice]) + sent)
    (corpus / "seed-http1").write_bytes(b"\x10GET /version HTTP/1.1\r\nhost: x\r\n\r\n")
    (corpus / "seed-frame").write_bytes(b"\x01" + bytes([0, 0, 8, 6, 0, 0, 0, 0, 0]) + bytes(8))


def write_openings(corpus: Path) -> None:
    """What ZeroMQ clients send and what strangers do, in each of the target's ways of answering."""
    ping, parts = frame(b"\x04PING\0\0context", COMMAND), frame(b"part", MORE) + frame(b"x" * 300)
    messages = [parts, frame(b"", COMMAND), ping, frame(bytes(4000))]
    for seed, sent in enumerate([*(sent for _, sent in openings()), GREETING + ready() + b"".join(messages)]):
        for choice in (0, 2, 4):
            (corpus / f"seed-{seed}-{choice}").write_bytes(bytes([choice]) + sent[:INPUT_BYTES_MAX])
    for seed, message in enumerate(messages):
        (corpus / f"seed-message-{seed}").write_bytes(b"\x05" + message)
    pings = frame(b"\4PING\0\1context", COMMAND) + frame(bytes(1600)) * 3 + frame(b"small")
    for choice in (33, 45, 67, 111):
        (corpus / f"seed-chunks-{choice}").write_bytes(bytes([choice]) + pings)
    (corpus / "seed-curve-chunks").write_bytes(bytes([48]) + curve_opening(bytes(600)))
    for choice in (16, 18, 20):
        (corpus / f"seed-curve-{choice}").write_bytes(bytes([choice]) + curve_opening())


def curve_opening(text: bytes = b"text") -> bytes:
    """A client with CURVE and two messages. Its boxes aren't encrypted: native/src/fuzz/fuzz_zmtp.c has no
    cryptography."""
    own, transient, server = b"\6" * 32, b"\5" * 32, b"\3" * 32
    hello = b"\5HELLO\1\0" + bytes(72) + transient + bytes(8) + bytes(16 + 64)
    vouch = bytes(16) + bytes(16) + transient + server
    socket_type = b"\x0bSocket-Type\0\0\0\6DEALER"
    initiate = b"\x08INITIATE" + bytes(96) + (1).to_bytes(8, "big") + bytes(16) + own + vouch + socket_type
    messages = [b"\7MESSAGE" + nonce.to_bytes(8, "big") + bytes(16) + b"\0" + text for nonce in (2, 3)]
    greeting = GREETING.replace(b"NULL\0", b"CURVE")
    return greeting + frame(hello, COMMAND) + frame(initiate, COMMAND) + b"".join(map(frame, messages))


class Target(NamedTuple):
    sources: tuple[str, ...]
    write_seeds: Callable[[Path], None]
    libraries: tuple[str, ...] = ()


TARGETS = {
    "wal": Target(("fuzz_wal.c", "wal_read.c", "crc32c.c"), write_segments),
    "scanner": Target(("fuzz_scanner.c", "scanner.c"), write_batches),
    "edge": Target(("fuzz_edge.c", *EDGE_SOURCES), write_connections, ("nghttp2", "ssl", "crypto", "z")),
    "zmtp": Target(("fuzz_zmtp.c", *ZMTP_SOURCES), write_openings, ("ssl", "crypto", "resolv")),
}


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.native.fuzz", description=__doc__)
    parser.add_argument("target", choices=TARGETS)
    parser.add_argument("--seconds", type=int, default=60, help="how long to look (default 60)")
    parser.add_argument("--seed", type=int, default=0, help="libFuzzer's seed; 0 takes a new one")
    options = parser.parse_args(arguments)
    target, work = TARGETS[options.target], WORK / options.target
    corpus, findings = work / "corpus", work / "findings"
    for directory in (corpus, findings):
        directory.mkdir(parents=True, exist_ok=True)
    program = work / "fuzz"
    why_not = compile_target(target, program)
    if why_not is not None:
        print(f"not fuzzed: {why_not}", file=sys.stderr)
        return MISSING
    target.write_seeds(corpus)
    limits = [f"-max_total_time={options.seconds}", f"-max_len={INPUT_BYTES_MAX}", "-timeout=5", "-rss_limit_mb=1024"]
    more = [f"-seed={options.seed}", f"-artifact_prefix={findings}/", "-print_final_stats=1"]
    return subprocess.run([program, *limits, *more, corpus], check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
