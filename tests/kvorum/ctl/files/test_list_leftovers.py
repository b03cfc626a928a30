"""The search for keys that stay inside a file's lists."""

from __future__ import annotations

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import NextPart
from kvorum.ctl.files import list_leftovers
from kvorum.ctl.files.importing import Wanted
from kvorum.wire import Method
from tests.kvorum.undo.world import World


def leftovers(world: World, lists: list[bytes]) -> list[bytes]:
    keys: list[bytes] = []
    world.run(list_leftovers.find(lists, Wanted(b"", {prefix + b"0": b"" for prefix in lists}), keys.append))
    return keys


def test_a_user_with_two_prefixes_needs_no_request_for_each_list() -> None:
    world = World()
    for key in (b"a/007/0", b"a/007/1", b"m/1", b"z/099/1"):
        world.put(key)
    steps = []

    def deny_other_prefixes(step, perform):
        steps.append(step)
        call = step.request if isinstance(step, NextPart) else step
        if call.method == Method.TXN:
            return perform()
        request = pb.RangeRequest.FromString(call.payload)
        if {request.key[:1], request.range_end[:1]} not in ({b"a"}, {b"z"}):
            raise errors.PermissionDenied
        return perform()

    world.intercept = deny_other_prefixes
    lists = [b"m/", *(b"%b/%03d/" % (prefix, number) for prefix in (b"a", b"z") for number in range(150))]
    assert leftovers(world, lists) == [b"a/007/1", b"z/099/1"]
    assert len(steps) < 50


def test_many_keys_between_the_lists_are_not_read(monkeypatch) -> None:
    monkeypatch.setattr(list_leftovers, "_OTHER_KEYS_MAX", 5, raising=False)
    world = World()
    for key in (b"a/1", b"z/1", *(b"m/%d" % number for number in range(10))):
        world.put(key)
    read = []

    def record(step, perform):
        response = perform()
        read.extend(kv.key for kv in getattr(response, "kvs", ()))
        return response

    world.intercept = record
    assert leftovers(world, [b"a/", b"z/"]) == read == [b"a/1", b"z/1"]


def test_no_value_is_read() -> None:
    world = World()
    world.grant(7)
    world.put(b"a/1", b"large", lease=7)
    world.put(b"a/2", b"large")

    def expect_no_value(step, perform):
        response = perform()
        assert "large" not in str(response)
        return response

    world.intercept = expect_no_value
    assert leftovers(world, [b"a/"]) == [b"a/2"]


def test_a_leased_key_is_not_named_if_a_read_without_values_omits_its_lease() -> None:
    world = World()
    world.grant(7)
    world.put(b"a/1", lease=7)
    world.put(b"a/2")

    def as_etcd(step, perform):
        response = perform()
        if isinstance(step, NextPart) and response is not None:
            for kv in response.kvs:
                kv.lease = 0
        return response

    world.intercept = as_etcd
    assert leftovers(world, [b"a/"]) == [b"a/2"]
