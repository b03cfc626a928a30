"""kvorumctl sends the bytes that etcdctl 3.7 sends for the same input, or refuses the input."""

from __future__ import annotations

import os

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.kvorum.fake import FakeNode
from tests.support.ctl import ctl


def stored(node: FakeNode) -> dict[bytes, bytes]:
    return {key: kv.value for key, kv in node.store.kvs.items()}


@pytest.mark.parametrize(
    ("typed", "value"),
    [
        (b'{"color":"blue"}', b'{"color":"blue"}'),
        (b'mode="fast"', b'mode="fast"'),
        (b"it's", b"it's"),
        (rb'a"\n"', rb'a"\n"'),
        (b"""'{"a": "b c"}'""", b'{"a": "b c"}'),
        (rb'"\x00\377\u00fc"', b"\0\xff\xc3\xbc"),
        (b"\xff\xfe", b"\xff\xfe"),
        (b"'\xff'", b"\xff"),
        (b"`a`", b"`a`"),
        (b"a\xc2\xa0b\x0bc", b"a\xc2\xa0b\x0bc"),
        (b"a\x1f", b"a\x1f"),
        (b"a\xc2\xa0 \r", b"a"),
    ],
)
def test_a_value_in_a_transaction_is_stored_as_etcdctl_stores_it(node: FakeNode, typed: bytes, value: bytes) -> None:
    assert ctl(f"--endpoints={node.address}", "txn", stdin=b"\nput k %s\n\n\n" % typed)[0] == 0
    assert stored(node) == {b"k": value}


@pytest.mark.parametrize(
    "text",
    [
        b'\nput k "a"b\n\n\n',  # etcdctl drops the b
        b'\nput k {"a":"b c"}\n\n\n',
        b'\nput k "\xff"\n\n\n',  # etcdctl stores U+FFFD
        b'\nput k "\\udc80"\n\n\n',
        b'\nput k "\\Uffffffff"\n\n\n',
        b'\nput k "\\\'"\n\n\n',
        b"\nput k --help\n\n\n",
        b"\nput k -w json v\n\n\n",
        b"\nput k v --lease=0x1f\n\n\n",
        b"\nput k v --lease=ffffffffffffffff\n\n\n",
        b"\nput k v\n\n ",
        b"\nput k v\n\x1c\n\n",
        b'mod("k") < "1_0"\n\nput k v\n\n\n',
        b'mod("k") < " 1"\n\nput k v\n\n\n',
        b"value(`\xff`) = ``\n\nput k v\n\n\n",
    ],
)
def test_a_transaction_that_etcdctl_refuses_or_alters_is_refused(node: FakeNode, text: bytes) -> None:
    code, out, err = ctl(f"--endpoints={node.address}", "txn", stdin=text)
    assert (code in (3, 128), out, err[:6]) == (True, b"", b"Error:")
    assert node.batches == []


@pytest.mark.parametrize(("typed", "number"), [("10", 10), ("010", 8), ("0x10", 16), ("0b11", 3), ("1_0", 10)])
def test_a_numeric_flag_has_gos_syntax(node: FakeNode, typed: str, number: int) -> None:
    assert ctl(f"--endpoints={node.address}", "get", "k", f"--rev={typed}")[0] == 0
    ((call,),) = node.batches
    assert (call.method, pb.RangeRequest.FromString(call.payload).revision) == (Method.RANGE, number)


@pytest.mark.parametrize("words", ["get k --rev=08", "compaction 1_0", "put k v --lease=0x1", "put k v --lease=1_f"])
def test_a_number_that_go_refuses_is_refused(node: FakeNode, words: str) -> None:
    assert ctl(f"--endpoints={node.address}", *words.split())[0] != 0
    assert node.batches == []


def test_the_last_mention_of_a_boolean_flag_decides(node: FakeNode) -> None:
    at = f"--endpoints={node.address}"
    for key in ("a", "ab"):
        ctl(at, "put", key, "v")
    assert ctl(at, "del", "a", "--prefix", "--prefix=false")[0] == 0
    assert list(stored(node)) == [b"ab"]
    assert ctl(at, "del", "a", "--prefix=false", "--prefix=true")[0] == 0
    assert stored(node) == {}


def test_the_value_of_an_option_is_not_taken_for_a_flag(node: FakeNode) -> None:
    node.users = {"ada": "--hex=true"}
    assert ctl(f"--endpoints={node.address}", "put", "k", "v", "--user", "ada", "--password", "--hex=true")[0] == 0


def test_arguments_keep_their_bytes_in_a_latin_1_locale(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fsencode", lambda text: text.encode("latin-1"))
    monkeypatch.setattr(os, "fsdecode", lambda raw: raw.decode("latin-1"))
    assert ctl(f"--endpoints={node.address}", "put", "a", "\xfc")[0] == 0
    assert ctl(f"--endpoints={node.address}", "txn", stdin=b"\nput b \xc3\xbc\n\n\n")[0] == 0
    assert stored(node) == {b"a": b"\xfc", b"b": b"\xc3\xbc"}


@pytest.mark.parametrize(
    ("command", "message"), [("add", pb.AuthUserAddRequest), ("passwd", pb.AuthUserChangePasswordRequest)]
)
@pytest.mark.parametrize("typed", [b"secret", b"secret\n", b"secret\r\n", b" secret\n", b"secret\t\n"])
def test_new_password_is_etcdctls(node: FakeNode, command, message, typed) -> None:
    ctl(f"--endpoints={node.address}", "user", command, "ada", "--interactive=false", stdin=typed)
    assert message.FromString(node.batches[-1][-1].payload).password == "secret"


@pytest.mark.parametrize("command", ["add", "passwd"])
@pytest.mark.parametrize("typed", [b"correct horse\n", b"a\xc2\xa0b\n", b"", b" \n", b"\nsecret\n"])
def test_new_password_is_neither_shortened_nor_empty(node: FakeNode, command, typed) -> None:
    code, _, _ = ctl(f"--endpoints={node.address}", "user", command, "ada", "--interactive=false", stdin=typed)
    assert (code, node.batches) == (128, [])


@pytest.mark.integration
@pytest.mark.parametrize("words", ["--user=ada get k", "make-mirror --dest-user=ada 127.0.0.1:1"])
def test_empty_login_password_on_standard_input_gets_a_warning(words: str) -> None:
    _, _, err = ctl("--endpoints=https://unused", *words.split())
    assert b"Warning: the password of ada on standard input is empty" in err
