"""The client offers python-etcd3's interface, or docs/reference/python.md lists the difference. help() shows real
signatures."""

from __future__ import annotations

import asyncio
import inspect
import pydoc
import re
import socket
from pathlib import Path

import pytest

import kvorum
import kvorum.aio
import kvorum.recipes.aio
from kvorum import etcd_pb2 as pb
from kvorum import exceptions, recipes, results, txn
from kvorum.core import api, auth
from kvorum.core.watch import Watch, WatchOptions
from kvorum.sync import Lease
from kvorum.sync.pipeline import Pipeline
from tests.kvorum.fake import FakeNode

PAGE = (Path(__file__).parents[2] / "docs/reference/python.md").read_text()
ROWS = re.findall(r"^\| ([^|]*) \|", PAGE.partition("## Differences from python-etcd3")[2].partition("\n## ")[0], re.M)
LISTED = {word for cell in ROWS for code in re.findall(r"`([^`]*)`", cell) for word in re.findall(r"[\w.]+", code)}

PYTHON_ETCD3: dict[object, str] = {
    kvorum: """client(host,port,ca_cert,cert_key,cert_cert,timeout,user,password,grpc_options) Etcd3Client Transactions
        Lease Lock Member etcdrpc""",
    exceptions: """Etcd3Exception WatchTimedOut InternalServerError ConnectionFailedError ConnectionTimeoutError
        PreconditionFailedError RevisionCompactedError""",
    kvorum.Client: """close() get_response(key,serializable) get(key) get_prefix_response(key_prefix)
        get_prefix(key_prefix) get_range_response(range_start,range_end,sort_order,sort_target)
        get_range(range_start,range_end) get_all_response(sort_order,sort_target,keys_only) get_all()
        put(key,value,lease,prev_kv) put_if_not_exists(key,value,lease) replace(key,initial_value,new_value)
        delete(key,prev_kv,return_response) delete_prefix(prefix) status() add_watch_callback(key,callback)
        add_watch_prefix_callback(key_prefix,callback) watch_response(key) watch(key) watch_prefix_response(key_prefix)
        watch_prefix(key_prefix) watch_once_response(key,timeout) watch_once(key,timeout)
        watch_prefix_once_response(key_prefix,timeout) watch_prefix_once(key_prefix,timeout) cancel_watch(watch_id)
        transaction(compare,success,failure) transactions lease(ttl,lease_id) revoke_lease(lease_id)
        refresh_lease(lease_id) get_lease_info(lease_id) lock(name,ttl) add_member(urls) remove_member(member_id)
        update_member(member_id,peer_urls) members compact(revision,physical) defragment() hash()
        create_alarm(member_id) list_alarms(member_id,alarm_type) disarm_alarm(member_id) snapshot(file_obj)""",
    txn.Transactions: "value version create mod put get delete txn",
    recipes.Lock: "acquire(timeout) release() refresh() is_acquired() key name ttl lease uuid",
    Lease: "revoke() refresh() remaining_ttl granted_ttl keys",
    results.Member: "id name peer_urls client_urls remove() update(peer_urls) active_alarms",
    results.Status: "version db_size leader raft_index raft_term",
    results.Alarm: "alarm_type member_id",
    results.KVMetadata: "key create_revision mod_revision version lease_id response_header",
}
"""The public names of python-etcd3 0.12.0 with their positional parameters, by their counterpart here."""


def differences(owner: object, names: str) -> set[str]:
    """The missing names, and the parameters that are missing or have another position."""
    found = set()
    for name, listed in re.findall(r"(\w+)(?:\(([^)]*)\))?", names):
        if not hasattr(owner, name):
            found.add(f"{owner.__name__}.{name}" if inspect.isclass(owner) else name)
        elif listed:
            parameters = inspect.signature(getattr(owner, name)).parameters.values()
            ours = [p.name for p in parameters if p.name != "self" and p.kind is p.POSITIONAL_OR_KEYWORD]
            found |= {theirs for at, theirs in enumerate(listed.split(",")) if ours[at : at + 1] != [theirs]}
    return found


def test_every_difference_is_in_the_table() -> None:
    found = set().union(*(differences(owner, names) for owner, names in PYTHON_ETCD3.items()))
    assert {"Member.remove", "key_prefix", "host"} <= found
    assert found - LISTED == set()
    assert not [name for name in found if name.startswith("Client.")], "the client has every method"


@pytest.mark.parametrize("owner", ["sync", "aio", "pipeline"])
def test_help_shows_the_parameters_of_every_method(owner: str) -> None:
    with kvorum.client() as client:
        instance = {"sync": client, "aio": kvorum.aio.client(), "pipeline": Pipeline(client)}[owner]
        builders = {name: getattr(module, name) for module in (api, auth) for name in module.__all__}
        generated = [name for name in builders if inspect.isfunction(getattr(type(instance), name, None))]
        assert len(generated) >= 13
        for name in generated:
            expected = inspect.signature(builders[name]).parameters
            assert inspect.signature(getattr(instance, name)).parameters == expected, name
        shown = pydoc.plain(pydoc.render_doc(instance.put))  # type: ignore[attr-defined]
        shown = shown.replace("'", "")  # before Python 3.14, annotations are quoted
        assert re.search(r"put\(\s*key: Key,\s+value: Key", shown)
        returns = {"sync": "{}", "aio": "Coroutine[Any, Any, {}]", "pipeline": "Pending[{}]"}[owner]
        assert f"-> {returns.format('pb.PutResponse')}" in shown


def test_lock_returns_the_recipe_of_each_client() -> None:
    with kvorum.client() as client:
        assert type(client.lock("report", ttl=5)) is recipes.Lock
    assert type(kvorum.aio.client().lock("report")) is kvorum.recipes.aio.Lock


def test_hash_returns_the_number() -> None:
    with FakeNode(lambda _: pb.HashResponse(hash=7).SerializeToString()) as node, kvorum.client(node.address) as client:
        assert client.hash() == 7


def test_none_stands_for_the_default_of_an_option() -> None:
    assert api.get_prefix("k", **dict.fromkeys(txn.RangeOptions.__annotations__)) == api.get_prefix("k")
    assert api.transaction([], None, None) == api.transaction()
    assert txn.txn([], None, None) == txn.txn()
    watch = Watch("k", **dict.fromkeys(WatchOptions.__annotations__))
    assert watch.create(broadcast=True) == Watch("k").create(broadcast=True)
    with pytest.raises(TypeError, match="unknown option 'limt'"):
        api.get("k", limt=None)


def test_the_responses_of_a_transaction_have_both_forms() -> None:
    put = pb.PutResponse(prev_kv=pb.KeyValue(value=b"before"))
    delete = pb.DeleteRangeResponse(deleted=2)
    nested = pb.TxnResponse(succeeded=True, responses=[{"response_put": put}])
    operations = [{"response_put": put}, {"response_delete_range": delete}, {"response_txn": nested}]
    _, responses = api.transaction().read(pb.TxnResponse(responses=operations).SerializeToString())
    assert responses == [put, delete, (True, [put])]
    assert responses[0].response_put == put
    assert responses[1].response_delete_range == delete
    assert responses[2].response_txn == nested


def test_the_error_of_a_bare_host_says_how_to_reach_an_etcd(monkeypatch: pytest.MonkeyPatch) -> None:
    async def get(endpoint: str) -> None:
        async with kvorum.aio.client(endpoint, timeout=0.05) as client:
            await client.get("k")

    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        port = refusing.getsockname()[1]
        monkeypatch.setattr("kvorum.core.endpoints._address.__defaults__", (port,))
        for endpoint, has_hint in (("127.0.0.1", True), (f"127.0.0.1:{port}", False)):
            with kvorum.client(endpoint, timeout=0.05) as client:
                assert client.via.endswith(f":{port}")
                with pytest.raises(kvorum.errors.Unreachable) as blocking:
                    client.get("k")
            with pytest.raises(kvorum.errors.Unreachable) as awaited:
                asyncio.run(get(endpoint))
            for raised in (blocking, awaited):
                assert ('for an etcd, use "127.0.0.1:2379"' in str(raised.value)) == has_hint
