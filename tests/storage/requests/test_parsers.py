"""A record has one meaning, whichever parser reads it and whichever member applies it."""

from __future__ import annotations

import base64
import importlib.util
import os
import random
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.protobuf import field
from storage.requests import normalizer
from storage.requests.normalizer import normalize
from storage.state import auth, methods
from storage.state.requests import Limits
from tests.seeds import FUZZ_SECONDS, open_ended
from tests.storage.encodings import WAYS, Encoder, padded
from tests.storage.parser_trial import (
    IN_LOG,
    METHOD_OF,
    SESSION,
    Members,
    act_for,
    any_message,
    any_write,
    compare_parsers,
    record,
    records,
    verdict,
    with_users,
)
from tests.support.requests_at_random import Dice
from tests.support.stores import Store, delete_op, exists, put_op, range_op, txn_op

ROOT = Path(__file__).parents[3]
KEY = b"\x0a\x01k"
ENDS_THE_SESSION = (pb.InSession, pb.SessionCloseRequest, pb.AuthDisableRequest, pb.AuthUserDeleteRequest)


def damaged(rng: random.Random, payload: bytes) -> bytes:
    at = rng.randrange(len(payload) + 1)
    return payload[:at] + rng.choice([b"", rng.randbytes(1) + payload[at + rng.randrange(2) :]])


@pytest.mark.integration
@pytest.mark.soak(except_every=10)
@pytest.mark.parametrize("seed", range(10))
def test_all_parsers_agree_on_reencoded_and_damaged_requests(seed: int) -> None:
    dice, reached = Dice(seed), Counter[object]()
    encoder = Encoder(dice.random)
    messages = [any_message(dice, kind) for kind in [*IN_LOG.values()] * 4 + [pb.LeaseExpire] * 80]
    for message in messages + [any_write(dice) for _ in range(1000)]:
        method, payload = METHOD_OF[type(message)], encoder.encode(message)
        assert normalize(type(message), payload) == message.SerializeToString(), payload
        for variant in (payload, damaged(dice.random, payload), damaged(dice.random, message.SerializeToString())):
            accepted = compare_parsers(method, variant)
            reached.update([*accepted, "only normalizer" if accepted == ["normalizer"] else len(accepted)])
    assert min(reached[parser] for parser in ("library", "decoder", "scanner", "only normalizer", 0)) >= 50, reached
    assert min(encoder.used[way] for way in WAYS) >= 3, encoder.used


@pytest.mark.integration
@pytest.mark.soak(except_every=10)
@pytest.mark.parametrize("seed", range(10))
def test_members_with_warm_and_cold_caches_agree_on_reencoded_entries(seed: int) -> None:
    """The entries are not normalized, like those that an earlier release has proposed."""
    dice, reached, id = Dice(seed), Counter[object](), 0
    encoder = Encoder(dice.random)
    for members in (Members(), with_users(), with_users()):
        for _ in range(60):
            dice.revision = members.model.revision
            user, in_session = dice.random.choice(["ada", "ada", "root"]), dice.maybe(0.5)
            messages = [act_for(user), pb.InSession(session=SESSION if in_session and user == "ada" else b"")]
            batch = b""
            writes = [any_write(dice) for _ in range(8)]
            for message in messages + [each for each in writes if not isinstance(each, ENDS_THE_SESSION)]:
                if isinstance(message, pb.AlarmRequest):
                    message.alarm = 9  # the others would keep all later writes from the fast path
                payload = encoder.encode(message) if dice.maybe(0.6) else message.SerializeToString()
                id += dice.random.choice([1, 1, 1, 1, -1])
                method = METHOD_OF[type(message)]
                batch += record(method, damaged(dice.random, payload) if dice.maybe(0.05) else payload, max(id, 0))
            before = members.warm._fast.done
            reached.update(result.body if result.status else "applied" for result in members.apply(batch))
            if members.model.auth.on and user == "ada":
                reached["in C", bool(messages[1].session)] += members.warm._fast.done - before
        members.compare_rows()
        reached += members.reached
    wanted = ["applied", "in C only if warm", ("in C", False), ("in C", True)]
    wanted += [error.text.encode() for error in (errors.Malformed, errors.PermissionDenied)]
    assert min(reached[each] for each in wanted) >= 5, reached


@pytest.mark.integration
def test_the_verdicts_do_not_depend_on_the_librarys_backend() -> None:
    program = """
import hashlib
from tests.storage.requests.test_parsers import *
from google.protobuf.internal import api_implementation
dice, digest = Dice(1), hashlib.sha256()
encoder = Encoder(dice.random)
for _ in range(300):
    message = any_write(dice)
    payload = encoder.encode(message)
    for variant in (payload, damaged(dice.random, payload)):
        digest.update(repr(verdict(methods.parse, METHOD_OF[type(message)], variant)).encode())
print(api_implementation.Type(), digest.hexdigest())
"""
    digests = {}
    for backend in ("upb", "python"):
        environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": backend}
        output = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, env=environment, text=True)
        digests.update([output.split()])
    assert digests["upb"] == digests["python"]


@pytest.mark.parametrize("size", range(2, 11))
def test_a_write_with_a_padded_length_in_an_old_log_is_applied_with_any_cache(size: int) -> None:
    members, put = Members(), b"\x0a" + padded(1, size) + b"k"
    members.apply(records(pb.PutRequest(key=b"other"), pb.PutRequest(key=b"k")))
    compare = pb.TxnRequest(compare=[exists(b"other")]).SerializeToString()
    results = members.apply(record(Method.PUT, put) + record(Method.TXN, compare + field(b"\x12", field(b"\x12", put))))
    assert [(result.status, result.revision) for result in results] == [(0, 4), (0, 5)]
    members.compare_rows()


@pytest.mark.parametrize(
    "rest",
    [
        b"\x18" + b"\x80" * 10 + b"\x00",  # a varint of 11 bytes
        b"\x12" + b"\xff" * 9 + b"\x01",  # a negative length
        b"\x00\x00",  # field 0
        padded(2**29 << 3, 1) + b"\x00",  # a field number that is too large
        b"\x7c",  # the end of a group that has not begun
        b"\x7b\x74",  # the end of another group
        b"\x7b",  # a group without an end
        b"\x7e\x00",  # wire type 6
        b"\x7dabc",  # a fixed32 of three bytes
    ],
)
def test_what_etcd_cannot_parse_is_malformed(rest: bytes) -> None:
    assert verdict(methods.parse, Method.PUT, KEY + rest) is errors.Malformed
    assert compare_parsers(Method.PUT, KEY + rest) == []


def test_a_string_must_be_utf8() -> None:
    for name in (b"\xff", b"\xed\xa0\x80", b"\xc0\x80"):
        assert verdict(methods.parse, Method.ROLE_ADD, field(b"\x0a", name) + b"\x0a\x01a") is errors.Malformed


def test_excess_bits_of_a_varint_are_ignored_as_in_earlier_releases() -> None:
    assert methods.parse(Method.PUT, KEY + b"\x18\x87" + b"\x80" * 8 + b"\x7e").lease == 7


@pytest.mark.parametrize("innermost", [pb.TxnRequest(), pb.TxnRequest(success=[put_op(b"k")])])
def test_transactions_nest_exactly_as_deep_as_earlier_releases_allow(innermost: pb.TxnRequest) -> None:
    payload, deepest = innermost.SerializeToString(), 0
    for depth in range(1, normalizer.DEPTH_MAX):
        payload = field(b"\x12", field(b"\x22", payload))
        accepted = compare_parsers(Method.TXN, payload)
        assert ("library" in accepted) == ("normalizer" in accepted)
        deepest = depth if accepted else deepest
    assert deepest == (49 if innermost.success else 50)


@pytest.mark.parametrize(
    "message",
    [
        pb.PutRequest(key=b"k", lease=-(2**63), prev_kv=True, ignore_value=True),
        pb.PutRequest(key=b"k", value=bytes(200), ignore_lease=True),
        pb.DeleteRangeRequest(key=b"a", range_end=b"b", prev_kv=True),
        pb.TxnRequest(
            compare=[pb.Compare(key=b"k", target="MOD", result="GREATER", mod_revision=-1)], success=[put_op(b"k")]
        ),
        pb.TxnRequest(compare=[pb.Compare(key=b"k", range_end=b"l", target=9, result=-1)], failure=[delete_op(b"k")]),
        pb.TxnRequest(success=[txn_op(success=[range_op(b"k", limit=-1, revision=-1, min_mod_revision=3)])]),
        pb.TxnRequest(success=[range_op(b"k", max_mod_revision=1, min_create_revision=2, max_create_revision=3)]),
    ],
)
def test_any_content_is_decoded_in_one_pass(message, monkeypatch: pytest.MonkeyPatch) -> None:
    method, payload = METHOD_OF[type(message)], message.SerializeToString()
    for at, old in enumerate(payload):
        for new in {0, 0x7F, 0xFF, old ^ 0x80, old ^ 2, (old + 1) % 256, (old - 1) % 256, (old + 8) % 256}:
            compare_parsers(method, payload[:at] + bytes([new]) + payload[at + 1 :])
    monkeypatch.delattr(methods, "normalize")
    monkeypatch.setattr(methods.STORE_METHODS[method], "request", None)
    assert methods.accept(method, payload, Limits())[1] is payload


def test_a_publication_keeps_the_fields_of_a_later_release() -> None:
    members, known = Members(), pb.MemberPublish(member=pb.Member(ID=1)).SerializeToString()
    members.apply(record(Method.MEMBER_PUBLISH, padded(15 << 3, 9) + b"\x07" + known))
    assert [each.SerializeToString() for each in members.cold.members] == [known + b"\x78\x07"]


def test_a_password_hash_does_not_depend_on_the_version_of_python(monkeypatch: pytest.MonkeyPatch) -> None:
    """Python 3.11 accepts excess padding, so an old log can have it. Python 3.13 does not."""

    def strict(text: str, validate: bool, decode=base64.b64decode) -> bytes:
        if base64.b64encode(decode(text)).decode() != text:
            raise base64.binascii.Error
        return decode(text)

    monkeypatch.setattr(auth.base64, "b64decode", strict)
    store = Store()
    store.write(pb.AuthUserAddRequest(name="ada", hashedPassword="YWJj="))
    assert store.keyspace.auth.users["ada"].password == b"abc"
    with pytest.raises(errors.NoPasswordUser):
        store.write(pb.AuthUserAddRequest(name="bob", hashedPassword="ø"))


@open_ended
def test_coverage_guided_fuzzing_finds_no_disagreement(record_property) -> None:
    if importlib.util.find_spec("atheris") is None:
        pytest.skip("atheris has no build for this processor or Python")
    # libFuzzer limits the peak memory, which a child inherits from pytest's worker. A child of `timeout` does not.
    command = ["timeout", "--foreground", str(FUZZ_SECONDS + 600), sys.executable, "-m", "tests.storage.fuzz_parsers"]
    command.append(f"-max_total_time={max(int(FUZZ_SECONDS), 1)}")
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-5000:]
    executed = int(re.search(r"number_of_executed_units: (\d+)", done.stderr)[1])
    record_property("inputs", executed)
    assert executed > 200
