"""Whether the WAL of a real etcd is ahead of its database. The model: it is if the content has changed since."""

from __future__ import annotations

import random
import shutil
import struct
from collections import Counter

import pytest

from cluster.datadir.etcd import etcd_files, etcd_state, etcd_wal
from kvorum._shared.bbolt import Damaged, Database
from native._wal import lib
from tests.system.operations.etcd_swaps import LAZY, VERSIONS, b64, running


def state(data, database=None):
    files = etcd_files.find(data / etcd_files.DATABASE, "")
    return etcd_state.read(files, Database.from_bytes(database or files.database.read_bytes()))


def random_range(rng):
    return {"key": b64(rng.choice("abc")), "range_end": b64(rng.choice(["", "", "c", "\0"]))}


def random_put(rng, leases):
    return {"key": b64(rng.choice("abc")), "value": b64(rng.choice("xy")), "lease": rng.choice([0, 0, 999, *leases])}


def random_txn(rng, leases, depth=0):
    target, operand = rng.choice(
        [
            ("VERSION", {"version": rng.randrange(3)}),
            ("CREATE", {"create_revision": rng.choice([0, 20])}),
            ("MOD", {"mod_revision": rng.choice([0, 20])}),
            ("VALUE", {"value": b64(rng.choice("xy"))}),
            ("LEASE", {"lease": rng.choice([0, *leases])}),
        ]
    )
    result = rng.choice(["EQUAL", "GREATER", "LESS", "NOT_EQUAL"])
    ops = [{"request_put": random_put(rng, leases)}, {"request_delete_range": random_range(rng)}]
    ops += [] if depth else [{"request_txn": random_txn(rng, [], 1) | {"failure": []}}]
    branches = [[rng.choice(ops)], [{"request_range": random_range(rng)}]]
    rng.shuffle(branches)
    compare = {"target": target, "result": result, **operand, **random_range(rng)}
    return {"compare": [compare], "success": branches[0], "failure": branches[1]}


def random_request(rng, step, leases):
    name, role, key = rng.choice("uv"), rng.choice("rs"), b64(rng.choice("ab"))
    if rng.random() < 0.4:
        return "kv/txn", random_txn(rng, leases)
    return rng.choice(
        [
            ("kv/put", random_put(rng, leases)),
            ("kv/deleterange", random_range(rng)),
            ("lease/grant", {"ID": rng.choice([1000 + step, *leases]), "TTL": 3600}),
            ("lease/revoke", {"ID": rng.choice([999, *leases])}),
            ("auth/user/add", {"name": name, "password": "p"}),
            ("auth/user/delete", {"name": "v"}),
            ("auth/user/changepw", {"name": name, "password": str(step)}),
            ("auth/user/grant", {"user": name, "role": role}),
            ("auth/user/revoke", {"name": name, "role": role}),
            ("auth/user/list", {}),
            ("auth/role/add", {"name": role}),
            ("auth/role/delete", {"role": "s"}),
            ("auth/role/grant", {"name": role, "perm": {"permType": "WRITE", "key": key}}),
            ("auth/role/revoke", {"role": role, "key": key}),
        ]
    )


@pytest.mark.soak
@pytest.mark.parametrize("version", VERSIONS)
def test_exactly_the_requests_with_an_effect_are_missed(tmp_path, version):
    rng, data, seen, root = random.Random(1), tmp_path / "data", Counter(), ""

    def content(database):
        """etcd counts some requests without effect in the revision of its users."""
        found = Database.from_bytes(database)
        buckets = (b"key", b"lease", b"alarm", b"auth", b"authUsers", b"authRoles")
        return [row for bucket in buckets for row in found.entries(bucket) if row[0] != b"authRevision"]

    def check(path, token=None, **body):
        nonlocal root
        before = api.snapshot(root)
        api.attempt(path, root if token is None else token, **body)
        if path == "auth/disable":
            root = ""
        elif path == "auth/enable" and seen["root"]:
            root = api.call("auth/authenticate", name="root", password="p")["token"]
        after = api.snapshot(root)
        missing = state(data, before).missing
        assert bool(missing) == (content(before) != content(after)), (path, body, missing)
        assert not state(data, after).missing, (path, body)
        seen[missing] += 1

    with running(version, data) as api:
        for step in range(200):
            leases = [int(one["ID"]) for one in api.call("lease/leases").get("leases", ())]
            path, body = random_request(rng, step, leases[:2])
            check(path, **body)
        check("auth/enable")
        check("auth/user/add", name="root", password="p")
        check("auth/user/grant", user="root", role="root")
        seen["root"] += 1
        check("auth/user/add", name="w", password="p")
        check("auth/role/add", name="w")
        check("auth/role/grant", name="w", perm={"permType": "WRITE", "key": b64("w")})
        check("auth/user/grant", user="w", role="w")
        check("auth/enable")
        check("auth/enable")
        user = api.call("auth/authenticate", name="w", password="p")["token"]
        for token in ("", user, root):
            check("kv/put", token, key=b64("w"))
            check("kv/put", token, key=b64("x"))
            check("auth/role/add", token, name="x")
        check("auth/disable")
        check("maintenance/alarm", action="ACTIVATE", alarm="NOSPACE", memberID=1)
        check("kv/deleterange", key=b64("x"))
        check("kv/put", key=b64("x"))
        check("lease/grant", TTL=60)
    assert not state(data).missing
    assert len(seen) == 8, seen


@pytest.mark.soak
@pytest.mark.parametrize("version", VERSIONS)
def test_a_wal_of_several_files_with_snapshots(tmp_path, version):
    data = tmp_path / "data"
    with running(version, data, {"snapshot-count": "10"}) as api:
        early = api.snapshot()
        for _ in range(52):
            api.put("large", "x" * 1_300_000)
    assert len(list(data.glob("member/wal/*.wal"))) == 2
    found = state(data)
    assert (found.missing, found.has_wal, found.has_v2_keys, list(found.members)) == (
        "",
        True,
        False,
        [found.member_id],
    )
    assert state(data, early).missing == "a put"
    with running(version, data, LAZY, kill=True) as api:
        api.put("last")
    found = state(data)
    assert found.missing == "a put"
    min(data.glob("member/wal/*.wal")).unlink()
    assert state(data) == found
    assert state(data, early).missing.startswith("the state at index")
    shutil.rmtree(data)


def write_wal(path, entries):
    """`entries` are indexes below 128, each with its data. Returns the offset of the last record."""
    crc, content = 0, b""
    for kind, data in [(4, b""), *((2, b"\x18%c\x22%b" % (index, sized(one))) for index, one in entries)]:
        crc, at = lib.crc32c(crc, data, len(data)), len(content)
        record = b"\x08%c\x10%b\x1a%b" % (kind, varint(crc), sized(data))
        padding = -len(record) % 8
        content += struct.pack("<Q", len(record) | (0x80 | padding) << 56) + record + bytes(padding)
    path.write_bytes(content + bytes(1024))
    return at


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def sized(data):
    return varint(len(data)) + data


class Empty:
    def entries(self, bucket):
        return iter(())


PUT = b"\x22" + sized(b"\x0a\x01k\x12" + sized(b"v" * 2000))


def test_a_replaced_entry_does_not_count(tmp_path):
    files = etcd_files.Files(tmp_path / "db", (tmp_path / f"{0:016x}-{0:016x}.wal",))
    for entries, missing in (
        ([(1, b""), (2, PUT), (3, PUT), (2, b"")], ""),
        ([(1, b""), (2, b""), (2, PUT)], "a put"),
        ([(1, b"\xfa\x01\x00")], "a request of the unknown type 31"),
    ):
        write_wal(files.wal[0], entries)
        assert etcd_state.read(files, Empty()).missing == missing


def test_only_the_last_file_may_end_with_a_torn_record(tmp_path):
    path, following = (tmp_path / f"{number:016x}-{number * 3:016x}.wal" for number in range(2))
    at = write_wal(path, [(1, b""), (2, PUT)])
    whole = path.read_bytes()
    following.touch()
    for torn in (whole[: at + 3], whole[: at + 100], whole[:512] + bytes(512) + whole[1024:]):
        path.write_bytes(torn)
        assert [entry.position for entry in etcd_wal.Wal([path], 0).entries()] == [1]
        with pytest.raises(Damaged, match="invalid record"):
            list(etcd_wal.Wal([path, following], 0).entries())
    path.write_bytes(whole[:600] + b"w" + whole[601:])
    with pytest.raises(Damaged, match=f"invalid record at offset {at}"):
        list(etcd_wal.Wal([path], 0).entries())
