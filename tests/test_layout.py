"""Checks the rules for the source code (CONTRIBUTING.md).

Imports go only down, pure modules use nothing that differs between two runs, sockets and RocksDB have one file each.
Each rule is a function over a syntax tree and has a test that shows what it finds.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable, Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import pytest

import kvorum

pytestmark = pytest.mark.xdist_group("layout")  # in one process, which parses each file once
ROOT = Path(__file__).parents[1]
PACKAGES = ("kvorum", "cluster", "storage", "native")

CLIENT_LAYERS = {
    "protocol": "__version__ etcd_pb2 errors wire",
    "shared libraries": "_shared keys",
    "client core": "results txn core _connections _client",
    "clients and recipes": "recipes undo sync aio events exceptions utils __init__",
    "programs": "testing examples",
}
"""The folders and top-level modules of kvorum, lowest first, also within a layer (kvorum/__init__.py)."""

CTL_LAYERS = "values base kv leases history files copying cluster backup auth migration console main launcher __init__"
"""The folders and modules of kvorum/ctl/, lowest first. They come after all other parts of kvorum."""

SHARED = {f"kvorum.{name}" for each in ("protocol", "shared libraries") for name in CLIENT_LAYERS[each].split()}
"""The parts of kvorum that the server may import."""

BELOW = {"kvorum": set[str](), "native": set[str](), "storage": {"native"}, "cluster": {"storage", "native"}}

LAYERS = (
    *(f"kvorum.{name}" for names in CLIENT_LAYERS.values() for name in names.split()),
    *(f"kvorum.ctl.{name}" for name in CTL_LAYERS.split()),
    *(
        "storage.formats",
        "storage.sizes",
        "storage.tags",
        "storage.failpoint",
        "storage.protobuf",
        "storage.key_values",
        "storage.row_keys",
    ),
    *("storage.store_state", "storage.proposal_format", "storage.log", "storage.engine"),
    *(
        "storage.mvcc",
        "storage.requests",
        "storage.state",
        "storage.keyspace",
        "storage.snapshot",
        "storage.salvage",
        "storage.migrations",
    ),
    "cluster.certificates",
    *("cluster.version", "cluster.scheduler", "cluster.raft", "cluster.runtime"),
    *("cluster.config", "cluster.ipc"),
    *("cluster.datadir", "cluster.startup", "cluster.serving"),
    "cluster.audit",
    *("cluster.replica.links", "cluster.replica.peers", "cluster.replica.identity", "cluster.replica.health"),
    *("cluster.replica.loop", "cluster.replica", "cluster.watch", "cluster.gateway"),
    *("cluster.apply.proposer", "cluster.apply.calls", "cluster.apply.space", "cluster.apply.reads"),
    *("cluster.apply.leases", "cluster.apply.auth", "cluster.apply.snapshots", "cluster.apply.writes", "cluster.apply"),
    *("cluster.supervisor", "cluster.deploy", "cluster.cli"),
)
"""The folders and top-level modules, lowest first. Each may import only those before it."""

PROCESSES = ("cluster.replica", "cluster.apply", "cluster.watch", "cluster.gateway", "cluster.supervisor")
"""The folders of the processes. What two of them need belongs in a lower layer."""

NOT_MIRRORS = {
    *("bench", "bindings", "helm", "monitoring"),  # of ops/ and bindings/
    *("releases", "simulation", "slips", "soak", "system"),  # of the whole
    *("checkers", "fakes", "support"),
}
"""The folders of tests/ that mirror no folder of the sources."""

PURE_MARK = re.compile(r"(?:^|[.)]\s+|\n)Pure[.:,]")
"""A sentence of the module's docstring that declares the module pure."""
PURE_FOLDERS = ("cluster/raft", "kvorum/core", "storage")
IMPURE_IN_THEM = {
    "storage/snapshot/checkpoint.py",
    "storage/snapshot/damage.py",
    "storage/failpoint.py",
    "storage/sizes/measuring.py",
    "storage/log/readable.py",
    "storage/log/wal.py",
    "storage/salvage/driver.py",
    "storage/migrations/detection.py",
    "storage/migrations/driver.py",
    "storage/migrations/steps.py",
    "storage/migrations/wal_1.py",
    "storage/snapshot/replacement.py",
    "storage/engine/blob_files.py",
    "storage/engine/blob_sizes.py",
    "storage/engine/copies.py",
    "storage/engine/manifest.py",
    "storage/engine/rocks.py",
    "storage/engine/rocks_compactions.py",
    "storage/engine/rocks_damaged.py",
    "storage/engine/rocks_handles.py",
    "storage/engine/rocks_options.py",
    "storage/engine/rocks_tables.py",
    "storage/snapshot/store_dir.py",
    "storage/snapshot/tags.py",
}
FORBIDDEN_IN_PURE = {
    *("time", "datetime", "secrets", "uuid"),  # different in every run
    *("os", "io", "pathlib", "tempfile", "shutil", "mmap", "fcntl"),  # files
    *("socket", "select", "selectors", "ssl", "zmq", "asyncio", "urllib", "http"),  # the network
    *("threading", "multiprocessing", "concurrent", "queue", "subprocess", "signal"),  # other threads and processes
    *("logging", "sys", "prometheus_client", "ctypes", "rocksdict", "storage.engine.rocks_options"),
    *("cluster.runtime.log", "cluster.runtime.metrics", "storage.failpoint", "storage.engine.rocks", "storage.log.wal"),
    *("storage.engine.blob_files", "storage.engine.copies", "storage.engine.rocks_compactions"),
    "storage.engine.rocks_tables",
}
FORBIDDEN_CALLS_IN_PURE = {"open", "print", "input", "id", "hash"}


def modules(*packages: str) -> list[Path]:
    found = (path for package in packages for path in (ROOT / package).rglob("*.py"))
    return sorted(path for path in found if "node_modules" not in path.relative_to(ROOT).parts)


def pure_modules() -> list[Path]:
    """The modules that declare themselves pure, and those of PURE_FOLDERS."""
    assert [name for name in (*PURE_FOLDERS, *IMPURE_IN_THEM) if not (ROOT / name).exists()] == []
    in_folders = set(modules(*PURE_FOLDERS)) - {ROOT / name for name in IMPURE_IN_THEM}
    declared = {path for path in modules(*PACKAGES) if is_declared_pure(tree(path))}
    assert declared - in_folders
    return sorted(in_folders | declared)


def is_declared_pure(module: ast.Module) -> bool:
    return PURE_MARK.search(ast.get_docstring(module) or "") is not None


def module_name(path: Path) -> str:
    return ".".join(path.relative_to(ROOT).with_suffix("").parts)


@cache
def tree(path: Path) -> ast.Module:
    return ast.parse(path.read_text(encoding="utf-8"), str(path))


@cache
def nodes(module: ast.Module) -> list[ast.AST]:
    """The nodes that the rules look at."""
    return [
        node for node in ast.walk(module) if isinstance(node, (ast.Import, ast.ImportFrom, ast.Attribute, ast.Call))
    ]


def imported(module: ast.Module) -> Iterator[str]:
    """The full names of all imports of the module; `from a import b` is a.b."""
    for node in nodes(module):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, "imports are absolute: the import name is the path"
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


def is_within(name: str, package: str) -> bool:
    return name == package or name.startswith(package + ".")


def wrong_directions(package: str, module: ast.Module) -> list[str]:
    """Imports of our own packages that do not go down."""
    wrong = []
    for name in imported(module):
        top = name.partition(".")[0]
        if top not in PACKAGES or top == package or top in BELOW[package]:
            continue
        if package == "kvorum" or not any(is_within(name, shared) for shared in SHARED):
            wrong.append(name)
    return wrong


@cache
def layer(name: str) -> int | None:
    """The index in LAYERS of the innermost layer that contains `name`."""
    containing = [each for each in LAYERS if is_within(name, each)]
    if not containing and name in ("kvorum", *(f"kvorum.{each}" for each in kvorum.__all__)):
        return LAYERS.index("kvorum.__init__")
    return LAYERS.index(max(containing, key=len)) if containing else None


def upward_imports(name: str, module: ast.Module) -> list[str]:
    """The imports of module `name` from higher layers. A module outside all layers counts as the lowest."""
    own = layer(name) or 0
    return [each for each in imported(module) if (layer(each) or 0) > own]


def imports_of_other_processes(name: str, module: ast.Module) -> list[str]:
    """The imports of module `name` from the folder of a process that it does not belong to. Only the `kvorum` command
    may have them: it starts the supervisor, and its offline tools read the files of the processes."""
    others = [] if is_within(name, "cluster.cli") else [each for each in PROCESSES if not is_within(name, each)]
    return [each for each in imported(module) if any(is_within(each, other) for other in others)]


def branch(name: str, other: str) -> str:
    """The outermost folder around module `name` that does not contain `other`, or else the module itself."""
    parent = name.rpartition(".")[0]
    return branch(parent, other) if parent and not is_within(other, parent) else name


def import_cycle(trees: dict[str, ast.Module]) -> set[str]:
    """The files and subfolders of one folder that import each other in a circle, if there are any.

    Every cycle of modules is such a circle. Imports in functions and for type checking count too.
    """
    files = {name.removesuffix(".__init__"): name for name in trees}
    graph: dict[str, set[str]] = {}
    for name, module in trees.items():
        for each in imported(module):
            target = files.get(each) or files.get(each.rpartition(".")[0])
            if target and target != name:
                graph.setdefault(branch(name, target), set()).add(branch(target, name))
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return set(error.args[1])
    return set()


def impurities(module: ast.Module) -> list[str]:
    """The imports and calls that a pure module may not have."""
    found = [name for name in imported(module) if any(is_within(name, bad) for bad in FORBIDDEN_IN_PURE)]
    found += [
        name for name in imported(module) if is_within(name, "random") and name not in ("random", "random.Random")
    ]
    for node in nodes(module):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name):
            if node.value.id == "random" and node.attr != "Random":
                found.append(f"random.{node.attr}")
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            if node.func.id in FORBIDDEN_CALLS_IN_PURE:
                found.append(f"{node.func.id}()")
            elif node.func.id == "Random" and not node.args:
                found.append("Random() without a seed")
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "random.Random" and not node.args:
            found.append("Random() without a seed")
    return found


def sockets_made(module: ast.Module) -> list[str]:
    """The places that create ZeroMQ sockets: zmq.Socket(...) and X.socket(...), unless X is the standard library's
    module."""
    return [
        ast.unparse(node)
        for node in nodes(module)
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and (node.func.attr == "Socket" or (node.func.attr == "socket" and ast.unparse(node.func.value) != "socket"))
    ]


def forks(module: ast.Module) -> list[str]:
    names = [name for name in imported(module) if is_within(name, "multiprocessing")]
    return names + [
        ast.unparse(node)
        for node in nodes(module)
        if isinstance(node, ast.Attribute) and node.attr in ("fork", "forkpty")
    ]


def imported_tests(module: ast.Module) -> list[str]:
    """The imports of test files and test functions, also relative ones."""
    names = []
    for node in nodes(module):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            names += [f"{node.module or ''}.{alias.name}" for alias in node.names]
    return [name for name in names if any(part.startswith("test_") for part in name.split("."))]


def reachable(trees: dict[str, ast.Module], roots: set[str]) -> set[str]:
    """The modules among `trees` that the modules `roots` import, directly or not, and those themselves."""
    found = list(roots)
    for name in found:
        targets = {each if each in trees else each.rpartition(".")[0] for each in imported(trees[name])}
        found += (targets & trees.keys()) - set(found)
    return set(found)


def one_sided(trees: dict[str, ast.Module]) -> set[str]:
    """The modules of kvorum/_shared/ that the server or the client's side does not use."""
    shared = {name for name in trees if is_within(name, "kvorum._shared")}
    client = {name for name in trees if is_within(name, "kvorum")} - shared
    server = trees.keys() - client - shared
    unused = shared - (reachable(trees, client) & reachable(trees, server))
    return {name for name in unused if not name.endswith(".__init__")}


def has_no_source(folder: Path) -> bool:
    """Whether a folder, given relative to tests/, mirrors no package. Those of cluster/ lie directly in tests/."""
    if folder == Path() or folder.parts[0] in NOT_MIRRORS:
        return False
    source = folder if folder.parts[0] in PACKAGES else "cluster" / folder
    return not (ROOT / source / "__init__.py").exists()


def faulty(paths: list[Path], find: Callable[[Path], object]) -> dict[str, object]:
    """What `find` has found in which file."""
    return {str(path.relative_to(ROOT)): found for path in paths if (found := find(path))}


def test_imports_go_down() -> None:
    """cluster -> storage -> native; kvorum imports none of them, so that it can be published alone."""
    assert not faulty(modules(*PACKAGES), lambda path: wrong_directions(path.relative_to(ROOT).parts[0], tree(path)))


def test_no_import_between_folders_runs_upward() -> None:
    paths = modules("kvorum", "cluster", "storage")
    unplaced = [name for name in map(module_name, paths) if layer(name) is None]
    assert unplaced == ["cluster.__init__", "storage.__init__"], "add the new folder or module to LAYERS"
    assert not faulty(paths, lambda path: upward_imports(module_name(path), tree(path)))


def test_no_process_imports_the_folder_of_another() -> None:
    assert all(modules(process.replace(".", "/")) for process in PROCESSES)
    assert not faulty(modules("cluster"), lambda path: imports_of_other_processes(module_name(path), tree(path)))


def test_shared_holds_only_what_both_sides_use() -> None:
    assert not one_sided({module_name(path): tree(path) for path in modules(*PACKAGES)})


def test_the_tests_mirror_the_sources() -> None:
    folders = {path.parent.relative_to(ROOT / "tests") for path in ROOT.glob("tests/**/test_*.py")}
    assert not list(filter(has_no_source, folders))


def test_every_package_says_what_it_is_for() -> None:
    inits = sorted({path.with_name("__init__.py") for path in modules("kvorum", "cluster", "storage")})
    assert not faulty(inits, lambda path: not path.exists() or not ast.get_docstring(tree(path)))


def test_the_consensus_core_imports_nothing_else_of_cluster() -> None:
    def outside(path: Path) -> list[str]:
        return [name for name in imported(tree(path)) if is_within(name, "cluster") and not is_within(name, core)]

    core = "cluster.raft"
    assert ROOT / "cluster/raft/core.py" in modules("cluster/raft")
    assert not faulty(modules("cluster/raft"), outside)


def test_no_files_or_folders_import_each_other() -> None:
    assert not import_cycle({module_name(path): tree(path) for path in modules(*PACKAGES, "ops")})


def test_pure_modules_are_pure() -> None:
    """No clock, global randomness, file, socket, thread, logging, metrics: so the simulator can run them unchanged."""
    assert not faulty(pure_modules(), lambda path: impurities(tree(path)))


def test_only_their_adapters_import_sockets_and_rocksdb() -> None:
    """So one file shows the limits of all sockets, and only these files must change for another storage engine."""
    node = modules("cluster", "storage", "native")
    assert list(faulty(node, lambda path: sockets_made(tree(path)))) == ["cluster/ipc/sockets.py"]
    users = faulty(node, lambda path: [name for name in imported(tree(path)) if is_within(name, "rocksdict")])
    adapters = ("rocks", "rocks_compactions", "rocks_damaged", "rocks_handles", "rocks_options", "rocks_tables")
    assert list(users) == [f"storage/engine/{name}.py" for name in adapters]


def test_only_the_fork_server_forks() -> None:
    """T15: ZeroMQ and RocksDB have threads and locks. A forked child would get them in an unknown state. The fork
    server uses neither."""
    found = faulty(modules(*PACKAGES, "ops"), lambda path: forks(tree(path)))
    assert found == {"cluster/supervisor/fork_server.py": ["os.fork"]}


def test_no_file_imports_a_test_file() -> None:
    """So a test file can be changed, moved or deleted alone. Shared code has a module of its own."""
    mention = re.compile(r"(?<!def )\btest_")  # parsing all files takes seconds
    paths = [path for path in modules("tests", "ops") if mention.search(path.read_text(encoding="utf-8"))]
    assert not faulty(paths, lambda path: imported_tests(tree(path)))


def test_no_program_in_a_string_imports_another_test_file() -> None:
    def others(path: Path) -> set[str]:
        found = re.findall(r"^(?:from|import) (tests[\w.]*\.test_\w+)", path.read_text(encoding="utf-8"), re.M)
        return set(found) - {module_name(path)}

    assert not faulty(modules("tests"), others)


def test_every_module_has_a_docstring() -> None:
    """It says what the module is for. An empty __init__.py and generated code need none."""
    written = [path for path in modules(*PACKAGES, "ops") if path.stat().st_size and not path.name.endswith("_pb2.py")]
    assert not faulty(written, lambda path: ast.get_docstring(tree(path)) is None)


@pytest.mark.parametrize(
    ("name", "source", "wrong"),
    [
        ("storage.mvcc.reads", "from storage.state import txn", ["storage.state.txn"]),
        ("storage.state.txn", "from storage.mvcc import reads\nfrom storage.state import leases", []),
        ("cluster.raft.core", "def late():\n    import cluster.replica.loop.raftd", ["cluster.replica.loop.raftd"]),
        (
            "cluster.apply.reads.reader",
            "from cluster.apply.writes import reception",
            ["cluster.apply.writes.reception"],
        ),
        ("cluster.apply.writes.reception", "from cluster.apply.reads import reader", []),
        ("kvorum.recipes.lock", "if TYPE_CHECKING:\n    from kvorum.sync import Client", ["kvorum.sync.Client"]),
        ("kvorum.core.api", "import kvorum\nfrom kvorum import Client, errors", ["kvorum", "kvorum.Client"]),
        (
            "kvorum._shared.backup.past",
            "from kvorum.ctl.backup.agent import source",
            ["kvorum.ctl.backup.agent.source"],
        ),
        ("kvorum.testing._local", "from kvorum.ctl.base import errors", ["kvorum.ctl.base.errors"]),
        ("kvorum.ctl.base.plans", "from kvorum.ctl.files import importing", ["kvorum.ctl.files.importing"]),
        ("cluster.__init__", "from cluster.supervisor import supervisor", ["cluster.supervisor.supervisor"]),
    ],
)
def test_the_rule_for_layers_finds(name: str, source: str, wrong: list[str]) -> None:
    assert upward_imports(name, ast.parse(source)) == wrong


@pytest.mark.parametrize(
    ("docstring", "pure"),
    [("A ring. Pure.", True), ("A ring.\n\nPure: time is ticks.", True), ("Pure Python.", False), ("Impure.", False)],
)
def test_the_mark_of_pure_modules_is_found(docstring: str, pure: bool) -> None:
    assert is_declared_pure(ast.parse(repr(docstring))) == pure


@pytest.mark.parametrize(
    ("package", "source", "wrong"),
    [
        ("storage", "from cluster.raft import core", ["cluster.raft.core"]),
        ("native", "import storage.log.wal", ["storage.log.wal"]),
        ("kvorum", "def late():\n    from storage import tags", ["storage.tags"]),
        ("kvorum", "from kvorum import wire", []),
        ("cluster", "from kvorum import wire, sync", ["kvorum.sync"]),
        ("cluster", "from kvorum import client", ["kvorum.client"]),
        ("cluster", "from kvorum.ctl.base import options", ["kvorum.ctl.base.options"]),
        ("cluster", "import kvorum", ["kvorum"]),
        ("cluster", "from kvorum.errors import Refused\nfrom storage import tags\nimport zmq", []),
    ],
)
def test_the_rule_for_imports_finds(package: str, source: str, wrong: list[str]) -> None:
    assert wrong_directions(package, ast.parse(source)) == wrong


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("import time", ["time"]),
        ("from os import path", ["os.path"]),
        ("import random\nx = random.random()", ["random.random"]),
        ("import random\nx = random.Random()", ["Random() without a seed"]),
        ("from random import Random, choice", ["random.choice"]),
        ("import random\ndef f(dice: random.Random): dice.random()", []),
        ("def f():\n    with open('x'): pass", ["open()"]),
        ("print('x')", ["print()"]),
        ("from cluster.runtime import log", ["cluster.runtime.log"]),
        ("from storage.failpoint import hit", ["storage.failpoint.hit"]),
        ("import struct\nfrom kvorum import wire", []),
    ],
)
def test_the_rule_for_pure_modules_finds(source: str, found: list[str]) -> None:
    assert impurities(ast.parse(source)) == found


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("context.socket(zmq.PUB)", ["context.socket(zmq.PUB)"]),
        ("zmq.Context.instance().socket(1)", ["zmq.Context.instance().socket(1)"]),
        ("zmq.Socket(c, 1)", ["zmq.Socket(c, 1)"]),
        ("socket.socket(1, 2)", []),
    ],
)
def test_the_rule_for_sockets_finds(source: str, found: list[str]) -> None:
    assert sockets_made(ast.parse(source)) == found


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("from tests.raft.test_log import entries", ["tests.raft.test_log.entries"]),
        ("from tests.raft import harness, test_log as log", ["tests.raft.test_log"]),
        ("def late():\n    import tests.raft.test_log", ["tests.raft.test_log"]),
        ("from .test_log import entries\nfrom . import test_core", ["test_log.entries", ".test_core"]),
        ("import pytest\nfrom tests.conftest import environment", []),
    ],
)
def test_the_rule_for_test_files_finds(source: str, found: list[str]) -> None:
    assert imported_tests(ast.parse(source)) == found


@pytest.mark.parametrize(
    ("name", "source", "wrong"),
    [
        ("cluster.apply.membership", "from cluster.replica import peers", ["cluster.replica.peers"]),
        ("cluster.gateway.http.http1", "def late():\n    import cluster.watch.ring", ["cluster.watch.ring"]),
        ("cluster.gateway.http.http1", "from cluster.gateway import jobs\nfrom cluster.serving import pages", []),
        ("cluster.cli.main", "from cluster.supervisor import supervisor", []),
    ],
)
def test_the_rule_for_processes_finds(name: str, source: str, wrong: list[str]) -> None:
    assert imports_of_other_processes(name, ast.parse(source)) == wrong


def test_the_rule_for_shared_finds() -> None:
    sources = {
        "cluster.a": "from kvorum._shared import both, server",
        "kvorum.ctl.a": "from kvorum._shared.both import name\nimport kvorum._shared.client",
        "kvorum._shared.both": "from kvorum._shared import below",
        **dict.fromkeys((f"kvorum._shared.{name}" for name in ("below", "server", "client")), ""),
    }
    trees = {name: ast.parse(source) for name, source in sources.items()}
    assert one_sided(trees) == {"kvorum._shared.server", "kvorum._shared.client"}


def test_the_rule_for_mirrors_finds() -> None:
    folders = ["kvorum/ctl/files", "apply/auth", "system/client", "client", "kvorum/keyfiles", "apply/ctl"]
    assert [name for name in folders if has_no_source(Path(name))] == folders[3:]


def test_the_rule_for_cycles_finds() -> None:
    sources = {"p.__init__": "from p.a import A", "p.a": "def late():\n    from p import b", "p.b": "import os"}
    trees = {name: ast.parse(source) for name, source in sources.items()}
    assert import_cycle(trees) == set()
    trees["p.b"] = ast.parse("if TYPE_CHECKING:\n    from p import A")
    assert import_cycle(trees) == {"p.__init__", "p.a", "p.b"}


def test_the_rule_for_cycles_finds_a_folder_with_files_above_and_below_its_neighbour() -> None:
    sources = {"p.a.high": "from p import b", "p.b": "from p.a import low", "p.a.low": ""}
    assert import_cycle({name: ast.parse(source) for name, source in sources.items()}) == {"p.a", "p.b"}


def test_the_rule_for_forks_finds() -> None:
    assert forks(ast.parse("import os\nfrom multiprocessing import Process\nos.fork()")) == [
        "multiprocessing.Process",
        "os.fork",
    ]
