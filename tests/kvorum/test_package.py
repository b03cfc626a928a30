"""The package kvorum on its own: what it imports, and what it works beside."""

from __future__ import annotations

import inspect
import subprocess
import sys
from pathlib import Path

import pytest

import kvorum
import kvorum.aio

ROOT = Path(__file__).parents[2]


def python(program: str, *paths: Path) -> str:
    """The output of a program in a new interpreter, with `paths` as additional import paths."""
    path = f"import sys; sys.path[:0] = {[str(path) for path in paths]!r}\n"
    done = subprocess.run([sys.executable, "-P", "-c", path + program], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_client_works_without_the_server_packages(tmp_path: Path) -> None:
    """It can be published alone: no cluster, storage or native beside it."""
    (tmp_path / "kvorum").symlink_to(ROOT / "kvorum")
    modules = "kvorum.sync, kvorum.aio, kvorum.txn, kvorum.ctl.main"
    out = python(
        f"import {modules}\nprint([name for name in ('cluster', 'storage', 'native') if name in sys.modules])", tmp_path
    )
    assert out == "[]\n"


def test_the_client_loads_little(tmp_path: Path) -> None:
    """The import time counts in a short program."""
    heavy = ("asyncio", "click", "prometheus_client", "cffi", "rocksdict", "logging", "concurrent.futures")
    out = python(f"import kvorum.sync\nprint([name for name in {heavy} if name in sys.modules])", ROOT)
    assert out == "[]\n"


def test_wire_and_errors_do_not_load_zeromq() -> None:
    """Pure modules of the server import kvorum.wire and kvorum.errors, and must not load ZeroMQ."""
    out = python("import kvorum.wire, kvorum.errors\nprint('zmq' in sys.modules, 'kvorum.sync' in sys.modules)", ROOT)
    assert out == "False False\n"


def test_etcds_messages_can_be_loaded_in_the_same_process() -> None:
    """A program may also use an etcd client. If both declared etcdserverpb, one of them would fail."""
    out = python(
        """
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
import kvorum.etcd_pb2 as ours

def file(name, package, *messages, needs=()):
    made = descriptor_pb2.FileDescriptorProto(name=name, package=package, syntax="proto3", dependency=needs)
    for message, fields in messages:
        added = made.message_type.add(name=message)
        for number, (field, type) in enumerate(fields, 1):
            added.field.add(name=field, number=number, type=type, label=1)
    descriptor_pool.Default().AddSerializedFile(made.SerializeToString())

INT, BYTES = 3, 12
file("kv.proto", "mvccpb", ("KeyValue", [("key", BYTES), ("create_revision", INT)]))
file("rpc.proto", "etcdserverpb", ("PutRequest", [("key", BYTES), ("value", BYTES)]), needs=["kv.proto"])
find = descriptor_pool.Default().FindMessageTypeByName
theirs = message_factory.GetMessageClass(find("etcdserverpb.PutRequest"))(key=b"k", value=b"v")
assert ours.PutRequest.FromString(theirs.SerializeToString()) == ours.PutRequest(key=b"k", value=b"v")
print("both")
""",
        ROOT,
    )
    assert out == "both\n"


@pytest.mark.parametrize("name", kvorum.__all__)
def test_everything_in_all_exists(name: str) -> None:
    assert getattr(kvorum, name) is not None


def test_an_unknown_name_is_an_attribute_error() -> None:
    with pytest.raises(AttributeError, match="no_such"):
        kvorum.no_such  # noqa: B018


@pytest.mark.parametrize(("client", "returns"), [(kvorum.Client, "{}"), (kvorum.aio.Client, "Coroutine[Any, Any, {}]")])
def test_help_shows_what_a_method_returns(client: type, returns: str) -> None:
    shown = inspect.signature(client.get_prefix)  # type: ignore[attr-defined]
    assert list(shown.parameters) == ["self", "prefix", "options"]
    assert shown.return_annotation == returns.format("list[tuple[bytes, KVMetadata]]")
    assert "every key that starts with `prefix`" in client.get_prefix.__doc__  # type: ignore[attr-defined]
