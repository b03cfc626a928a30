"""Compiles the modules on the path of a request with mypyc. `python -m native.compile` builds them.

    source ──mypyc──▶ C ──cc──▶ native/compiled/SUM/storage/tags.*.so, ...      a node's processes import these
       └────────────────────────────────────────────────────────────────────    or the source, without a build

Compiled and interpreted modules behave the same. The types that mypy checks let the compiler leave out most of the
interpreter's work. That roughly halves the CPU time of applying a write.

SUM is a checksum of the sources, so a build always belongs to the sources beside it. After an edit, the modules are
interpreted until the next build. A finished build is installed by one rename. Tests import the source, so that they can
replace any part; tests/test_compiled.py runs tests with the compiled modules.

`--quick` compiles the same C without optimization, in a quarter of the time, unless there is an optimized build. Only
the tests' processes use the result, so a user's node is never slower than its mode suggests. `--prune` only removes a
build that an edit of an interpreted module has outdated.

Intermediate files stay in build/mypyc. After an edit, mypyc generates C only for the group of the edited module and for
groups that depend on the change, and cc compiles only new C. A clean build takes minutes, nearly all in cc.

Some code can't be compiled, and stays out of MODULES:

  - classes derived from a named tuple, or from an exception other than Exception
  - code that uses `vars()` of an object
  - code in which only a local variable holds memory whose address is stored in a C struct. A compiled function releases
    a local variable after its last use, not at its end, and cffi then frees the memory. Memory that is an argument of
    the call, or that an attribute or a `with` holds, is safe. The compiled modules use only such memory.

A name must have one type in a function, also in `except ... as name`: mypyc gives it the first type, and fails when an
exception of another type is caught.

Compiled and interpreted modules can use each other. A compiled module calls the functions of other compiled modules
directly. It leaves some operations to the interpreter, and when a turn of the event loop handles a single request, each
of them misses the CPU's caches. So on the path of every request:

  - A constant is `Final`. Other global names are looked up in a dictionary.
  - A value is a dataclass with an `__init__` of its own. Creating one takes 50 ns; a named tuple takes 380, and a
    dataclass with the generated `__init__` 290. Such a value is never modified after it is passed on, so it can be
    hashable. Compiled, it can't be pickled; `dataclasses.replace` copies it.
  - A type is tested with `isinstance(x, A)`. `A | B` is built again each time.
"""

from __future__ import annotations

import fcntl
import hashlib
import importlib
import json
import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

HERE = Path(__file__).parent
ROOT = HERE.parent
BUILDS = HERE / "compiled"
KEPT = ROOT / "build" / "mypyc"
SETUP = HERE / "mypyc_setup.py"
INTERPRETED = "INTERPRET_KVORUM"
"""The environment variable that, if it is not empty, makes the interpreter run everything."""
ACCEPT_QUICK = "TEST_KVORUM_QUICK_BUILD"
"""The environment variable that, if it is not empty, lets a process use an unoptimized build (`--quick`) when there is
no optimized one."""
QUICK_FLAGS = "-O0 -g0 -w -pipe"
why_interpreted = "prefer() was not called"
"""Why this process and its forks import the sources; "" if they import the compiled modules."""

MODULES = {
    "store": [
        "kvorum.wire",
        "native.call_meter",
        "native.fast_path",
        "native.key_cache",
        "native.offsets",
        "native.scanner",
        "storage.state.alarms",
        "storage.state.change_feed",
        "storage.state.journal",
        "storage.state.times",
        "storage.state.changes",
        "storage.state.cleaning",
        "storage.state.client_sessions",
        "storage.state.commit",
        "storage.state.result_blocks",
        "storage.state.session_writes",
        "storage.row_keys",
        "storage.protobuf",
        "storage.key_values",
        "storage.engine.gaps",
        "storage.engine.range_cache",
        "storage.mvcc.recent",
        "storage.mvcc.selection",
        "storage.mvcc.states",
        "storage.store_state",
        "storage.proposal_format",
        "storage.mvcc.compaction",
        "storage.mvcc.deleted_keys",
        "storage.mvcc.dense_sweep",
        "storage.mvcc.survivors",
        "storage.log.configuration",
        "storage.state.costs",
        "storage.engine.cursors",
        "storage.engine.references",
        "storage.engine.value_cache",
        "storage.mvcc.ended_rows",
        "storage.engine.base",
        "storage.log.entry",
        "storage.sizes.disk",
        "storage.failpoint",
        "storage.state.hashes",
        "storage.mvcc.history",
        "storage.mvcc.history_cursor",
        "storage.mvcc.kept_changes",
        "storage.mvcc.key_history",
        "storage.mvcc.listing",
        "storage.mvcc.pages",
        "storage.mvcc.selected_history",
        "storage.mvcc.sorted_runs",
        "storage.mvcc.usage",
        "storage.mvcc.key_counts",
        "storage.keyspace",
        "storage.state.leases",
        "storage.state.fast_writes",
        "storage.state.queries",
        "storage.state.writes",
        "storage.state.methods",
        "storage.mvcc.limits",
        "storage.state.operations",
        "storage.requests.ops",
        "storage.requests.decoder",
        "storage.requests.normalizer",
        "storage.requests.validation",
        "storage.mvcc.overlay",
        "storage.state.permissions",
        "storage.log.positions",
        "storage.mvcc.reads",
        "storage.state.requests",
        "storage.state.results",
        "storage.mvcc.range_tombstones",
        "storage.tags",
        "storage.state.write_txn",
        "storage.state.txn",
        "storage.engine.write_buffer",
        "storage.snapshot.bolt",
        "storage.snapshot.change_rows",
        "storage.snapshot.export",
        "storage.snapshot.restore",
    ],
    "raft": [
        "cluster.ipc.message_types",
        "cluster.ipc.messages",
        "cluster.ipc.peer_messages",
        "cluster.raft.config",
        "cluster.raft.core",
        "cluster.raft.elections",
        "cluster.raft.leadership",
        "cluster.raft.log",
        "cluster.raft.membership",
        "cluster.raft.message",
        "cluster.raft.offers",
        "cluster.raft.progress",
        "cluster.raft.quorum",
        "cluster.raft.read_indexes",
        "cluster.raft.reads",
        "cluster.raft.ready",
        "cluster.raft.succession",
        "cluster.raft.validation",
        "cluster.raft.writes",
        "cluster.replica.health.commit_times",
        "cluster.replica.health.crash_detector",
        "cluster.replica.health.distances",
        "cluster.replica.health.handover",
        "cluster.replica.health.leader_contact",
        "cluster.replica.health.monitor",
        "cluster.replica.health.reporter",
        "cluster.replica.identity.decision",
        "cluster.replica.identity.evidence",
        "cluster.replica.identity.guard",
        "cluster.replica.identity.log_check",
        "cluster.replica.identity.lost_entries",
        "cluster.replica.identity.member_exchange",
        "cluster.replica.identity.opening",
        "cluster.replica.identity.overwritten_entries",
        "cluster.replica.identity.participation",
        "cluster.replica.identity.refusals",
        "cluster.replica.loop.apply_feed",
        "cluster.replica.loop.apply_session",
        "cluster.replica.loop.call_relay",
        "cluster.replica.loop.log_retention",
        "cluster.replica.loop.raftd",
        "cluster.replica.loop.request_ids",
        "cluster.replica.loop.snapshots",
        "cluster.replica.main",
        "cluster.replica.peers",
        "cluster.runtime.cells",
        "cluster.runtime.heap",
        "storage.log.wal",
    ],
    "node": [
        "cluster.apply.writes.reception",
        "cluster.apply.auth_sharing",
        "cluster.apply.proposer.callers",
        "cluster.apply.writes.client_sessions",
        "cluster.apply.corruption",
        "cluster.apply.shutdown",
        "cluster.apply.proposer.features",
        "cluster.apply.watch_feed",
        "cluster.apply.space.flushes",
        "cluster.apply.space.defragmenter",
        "cluster.apply.proposer.high_water",
        "cluster.apply.leases.keepalives",
        "cluster.apply.leases.lease_timer",
        "cluster.apply.leases.lessor",
        "cluster.apply.leases.lookahead",
        "cluster.apply.auth.logins",
        "cluster.apply.auth.guard",
        "cluster.apply.auth.revisions",
        "cluster.apply.reads.long_reads",
        "cluster.apply.reads.store_reads",
        "cluster.apply.calls.clients",
        "cluster.apply.writes.entries",
        "cluster.apply.writes.lanes",
        "cluster.apply.writes.transactions",
        "cluster.apply.writes.write_queue",
        "cluster.apply.main",
        "cluster.apply.maintenance",
        "cluster.apply.membership",
        "cluster.apply.readiness",
        "cluster.apply.activity",
        "cluster.apply.auth.passwords",
        "cluster.apply.auth.root_password",
        "cluster.apply.proposer.proposals",
        "cluster.apply.space.quota",
        "cluster.apply.space.reclaimer",
        "cluster.apply.proposer.raft_client",
        "cluster.apply.reads.range_streams",
        "cluster.apply.reads.read_index",
        "cluster.apply.reads.reader",
        "cluster.apply.reads.recovery",
        "cluster.apply.calls.replies",
        "cluster.apply.reporter",
        "cluster.apply.calls.request_metrics",
        "cluster.apply.calls.requests",
        "cluster.apply.calls.routes",
        "cluster.apply.snapshots.sender",
        "cluster.apply.space.sweeper",
        "cluster.apply.applyd",
        "cluster.config.identity",
        "cluster.gateway.backlogs",
        "cluster.gateway.batcher",
        "cluster.gateway.client_port",
        "cluster.gateway.dispatcher",
        "cluster.gateway.internal_calls",
        "cluster.gateway.jobs",
        "cluster.gateway.keepalive_streams",
        "cluster.gateway.local_calls",
        "cluster.gateway.outgoing",
        "cluster.gateway.responses",
        "cluster.gateway.watch_streams",
        "cluster.gateway.watch_frames",
        "cluster.gateway.gatewayd",
        "cluster.gateway.gateway_link",
        "cluster.replica.links.forwarded_proposals",
        "cluster.replica.links.cluster_clock",
        "cluster.replica.links.member_link",
        "cluster.replica.links.peer_codec",
        "cluster.replica.links.peer_connections",
        "cluster.replica.links.peer_probe",
        "cluster.replica.links.peer_versions",
        "cluster.replica.links.raft_link",
        "cluster.replica.links.return_path",
        "cluster.ipc.shared_clock",
        "cluster.ipc.origins",
        "cluster.ipc.shared_status",
        "cluster.ipc.shared_timeline",
        "cluster.ipc.visible_revision",
        "cluster.ipc.transport",
        "cluster.runtime.cost_clock",
        "cluster.runtime.cpu_wait",
        "cluster.watch.link",
        "cluster.apply.link",
        "cluster.scheduler",
        "cluster.serving.availability",
        "cluster.serving.budget",
        "cluster.serving.connection",
        "cluster.serving.intake",
        "cluster.serving.outbox",
        "cluster.watch.broadcast",
        "cluster.watch.catch_up",
        "cluster.watch.clients",
        "cluster.watch.delivery",
        "cluster.watch.encoding",
        "cluster.watch.guard",
        "cluster.watch.receiver",
        "cluster.watch.large_revisions",
        "cluster.watch.dismissal",
        "cluster.watch.main",
        "cluster.watch.sender",
        "cluster.watch.pacing",
        "cluster.watch.range_index",
        "cluster.watch.requests",
        "cluster.watch.response_rates",
        "cluster.watch.session",
        "cluster.watch.ring",
        "cluster.watch.streams",
        "cluster.ipc.shared_records",
        "cluster.watch.watchd",
    ],
}
"""The modules to compile, by the name of their group.

Each group is compiled into one library, which the processes of a node share in memory.
"""


def source(module: str) -> str:
    """The path of a module's source below ROOT."""
    return module.replace(".", "/") + ".py"


def checksum() -> str:
    """The checksum of the compiled modules' sources, which names a build."""
    # SOABI is the same for patch releases of Python, which can use the same build.
    digest = hashlib.sha256(str(sysconfig.get_config_var("SOABI")).encode())
    for modules in MODULES.values():
        for module in modules:
            digest.update((ROOT / source(module)).read_bytes())
    digest.update(Path(__file__).read_bytes())
    digest.update(SETUP.read_bytes())
    return digest.hexdigest()[:16]


def current() -> Path | None:
    """The directory of the compiled modules that match the present sources; None if they have not been built."""
    build = BUILDS / checksum()
    if os.environ.get(ACCEPT_QUICK) and not build.is_dir():
        build = build.with_suffix(".quick")
    return build if build.is_dir() else None


def prefer() -> bool:
    """Import compiled modules from now on, if there is a build of exactly these sources. Returns whether it does.

    Call it before any of MODULES is imported. If one has been imported from its source, all stay interpreted: a
    compiled module uses the constants and classes of the other compiled ones directly, and those would not be
    initialized. `why_interpreted` gets the reason for a result of False.
    """
    global why_interpreted
    build = current()
    if os.environ.get(INTERPRETED):
        why_interpreted = f"{INTERPRETED} is set"
    elif imported := _imported_from_source():
        why_interpreted = f"{imported[0]} was imported too early"
    else:
        why_interpreted = "" if build else "these sources have not been compiled"
    if build is None or why_interpreted:
        return False
    sys.path.append(str(build))  # where the libraries of the groups are
    for package in sorted({module.rpartition(".")[0] for modules in MODULES.values() for module in modules}):
        importlib.import_module(package).__path__.insert(0, str(build.joinpath(*package.split("."))))
    return True


def _imported_from_source() -> list[str]:
    imported = (module for modules in MODULES.values() for module in modules if module in sys.modules)
    return [module for module in imported if str(sys.modules[module].__file__).endswith(".py")]


def tools_checksum() -> str:
    """The checksum of the tools and their options: Python, the C compiler, mypy with its stubs, and SETUP."""
    import importlib.metadata  # takes 0.1 s, and every start of a node imports this module

    from native import prerequisites

    compiler = subprocess.run([*prerequisites.compiler(), "--version"], capture_output=True, text=True, check=True)
    versions = [importlib.metadata.version(name) for name in ("mypy", "pyzmq", "types-cffi", "types-protobuf")]
    flags = os.environ.get("CFLAGS", "")
    tools = (sysconfig.get_config_var("SOABI"), versions, compiler.stdout, flags, SETUP.read_bytes())
    return hashlib.sha256(repr(tools).encode()).hexdigest()[:16]


def all_sources_checksum() -> str:
    """The checksum of all Python sources, including the interpreted modules, whose types and `Final` constants mypyc
    inlines.

    It is too expensive to compute when a node starts, so only `main` compares it, as it does `tools_checksum`.
    """
    digest = hashlib.sha256()
    for package in ("kvorum", "cluster", "storage", "native"):
        for path in sorted([*(ROOT / package).rglob("*.py"), *(ROOT / package).rglob("*.pyi")]):
            digest.update(path.read_bytes())
    return digest.hexdigest()


def intermediate_dir(suffix: str) -> Path:
    """The folder for the intermediate files of the present compiler and tools. It deletes the folders of earlier tools.

    `suffix` is ".quick" for an unoptimized build, and otherwise "".
    """
    folder = KEPT / f"{tools_checksum()}{suffix}"
    for other in KEPT.iterdir():
        if other.is_dir() and other != folder and other.suffix == suffix:
            shutil.rmtree(other)
    return folder


def main(arguments: list[str]) -> int:
    """Remove outdated builds, and compile unless an up-to-date build exists. Returns the exit code.

    With --prune it only removes. With --quick it compiles without optimization, unless there is an optimized build.
    """
    if arguments not in ([], ["--quick"], ["--prune"]):
        sys.exit("usage: python -m native.compile [--quick | --prune]")
    KEPT.mkdir(parents=True, exist_ok=True)
    with open(KEPT / "lock", "w", encoding="utf-8") as lock:
        build = BUILDS / checksum()
        sources = all_sources_checksum()
        if arguments == ["--prune"] and not _outdated(sources):
            return 0  # `make up` does not wait for a running compilation
        fcntl.flock(lock, fcntl.LOCK_EX)  # a concurrent installation in this clone waits, then reuses the build
        for outdated in _outdated(sources):
            shutil.rmtree(outdated)
        if arguments == ["--prune"] or (arguments == ["--quick"] and build.is_dir()):
            return 0
        if arguments == ["--quick"]:
            build = build.with_suffix(".quick")
            os.environ["CFLAGS"] = f"{os.environ.get('CFLAGS', '')} {QUICK_FLAGS}"
        stamp = build / "inputs"
        wanted = f"{tools_checksum()} {sources}\n"
        return 0 if stamp.is_file() and stamp.read_text() == wanted else make(build, wanted)


def _outdated(sources: str) -> list[Path]:
    """The builds that were made from other sources than those with the checksum `sources`."""
    return [stamp.parent for stamp in BUILDS.glob("*/inputs") if sources not in stamp.read_text()]


def _run(command: list[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=ROOT, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


def make(build: Path, made_from: str) -> int:
    """Compile all MODULES into the directory `build`, and delete all other builds. Returns the exit code.

    `made_from` has the checksums of the tools and the sources. It is stored in the build's file `inputs`.
    """
    duration = "for the tests, about a minute" if build.suffix else "about 7 minutes of CPU time"
    print(f"kvorum: compiling the modules on the path of a request ({duration})", file=sys.stderr)
    kept = intermediate_dir(build.suffix)
    groups = json.dumps([[name, [source(module) for module in modules]] for name, modules in MODULES.items()])
    command = [sys.executable, "-P", str(SETUP), groups, str(kept.relative_to(ROOT)), "--quiet", "build_ext"]
    command += ["--parallel", str(os.cpu_count() or 1), "--build-lib", f"{kept}/lib", "--build-temp", f"{kept}/temp"]
    is_clean_build = not kept.exists()
    result = _run(command)
    if result.returncode and not is_clean_build:
        # mypyc (2.4.1) can generate C that doesn't compile when a module calls an enum of a group that it didn't read
        # again: "no member named CPyDef_kvorum___wire___Method".
        shutil.rmtree(kept)
        result = _run(command)
    if result.returncode:
        print(result.stdout, file=sys.stderr)
        return 1
    # Assemble the build under a temporary name, so that no process sees an incomplete one.
    new = BUILDS / "new"
    shutil.rmtree(new, ignore_errors=True)
    libraries = {f"{name}__mypyc" for name in MODULES}
    libraries |= {module.replace(".", "/") for modules in MODULES.values() for module in modules}
    for library in (kept / "lib").rglob("*.so"):
        place = library.relative_to(kept / "lib")
        if str(place).partition(".")[0] in libraries:  # skip modules that are no longer in MODULES
            (new / place).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(library, new / place)
    (new / "inputs").write_text(made_from)
    for old in BUILDS.iterdir():
        if old != new:
            shutil.rmtree(old)
    new.rename(build)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
