"""Clients with a user: they log in once, and again without the program noticing."""

from __future__ import annotations

import asyncio
import random
import threading
from collections.abc import Callable

import pytest

import kvorum
from kvorum import aio, errors
from kvorum import etcd_pb2 as pb
from kvorum.core import backoff
from kvorum.core.call import Call
from kvorum.core.login import LOGIN_SECONDS, LOGIN_SECONDS_MAX, TOKEN_SLOT, Login, Token
from kvorum.wire import Kind, Method, Record
from tests.kvorum.fake import FakeNode, Store
from tests.kvorum.harness import A, B, Harness

Start = Callable[..., FakeNode]


def harness(*addresses: str) -> Harness:
    return Harness(*addresses, login=Login("ada", "pw"))


def log_in(harness: Harness, token: str = "t1") -> None:
    """The channel asks for a token and gets this one."""
    harness.advance(0)
    (asked,) = harness.sent()
    assert (asked.method, asked.status) == (Method.AUTHENTICATE, 0)
    assert asked.payload == pb.AuthenticateRequest(name="ada", password="pw").SerializeToString()
    assert harness.sent() == []  # nothing else until the answer
    harness.answer(asked, pb.AuthenticateResponse(token=token).SerializeToString())


def told(record: Record) -> str:
    assert (record.kind, record.id) == (Kind.TOKEN, TOKEN_SLOT)
    return record.payload.decode()


def test_the_token_goes_once_over_a_connection_and_each_call_names_it() -> None:
    ada = harness()
    ada.call()
    ada.connect()
    log_in(ada)
    token, _, put = ada.sent()
    assert (told(token), put.method, put.status) == ("t1", Method.PUT, TOKEN_SLOT)
    ada.answer(put)
    ada.call()
    (put,) = ada.sent()
    assert put.status == TOKEN_SLOT


def test_the_other_endpoints_are_told_after_the_login() -> None:
    ada = harness(A)
    ada.call()
    ada.connect(members=(A,))
    log_in(ada)
    token, hello, _ = ada.sent()
    assert (told(token), hello.method, hello.status) == ("t1", Method.HELLO, TOKEN_SLOT)
    members = [pb.Endpoint(native=address) for address in (A, B)]
    ada.answer(hello, pb.HelloResponse(members=members).SerializeToString())
    assert list(ada.core.endpoints) == [A, B]


def test_a_token_is_kept_when_the_connection_ends() -> None:
    ada = harness(A, B)
    ada.read()
    ada.connect()
    log_in(ada)
    ada.sent()
    ada.lose()
    ada.connect()
    token, _, read = ada.sent()
    assert (told(token), read.method) == ("t1", Method.RANGE)


def test_a_call_is_sent_again_whenever_its_token_was_refused() -> None:
    """Also a write: a refused call was not done."""
    ada = harness()
    calls = [ada.call(), ada.call()]
    ada.connect()
    log_in(ada)
    _, _, *puts = ada.sent()
    for put in puts:
        ada.answer(put, errors.InvalidAuthToken())
    log_in(ada, "t2")
    token, _, *puts = ada.sent()
    assert (told(token), len(puts)) == ("t2", 2)
    ada.answer(puts[0])
    ada.answer(puts[1], errors.InvalidAuthToken())
    ada.advance(0.1)
    log_in(ada, "t3")
    ada.answer(ada.sent()[-1])
    assert ada.finished() == calls
    assert [call.error for call in calls] == [None, None]


def test_a_late_refusal_of_the_old_token_does_not_discard_the_new_one() -> None:
    ada = harness()
    ada.call()
    ada.call()
    ada.connect()
    log_in(ada)
    _, _, early, late = ada.sent()
    ada.answer(early, errors.InvalidAuthToken())
    log_in(ada, "t2")
    ada.sent()
    ada.answer(late, errors.InvalidAuthToken())
    assert [record.method for record in ada.sent()] == [Method.PUT]


def test_a_simple_token_outlives_changes_of_users() -> None:
    ada = harness()
    ada.call()
    ada.connect()
    log_in(ada, "abcdefghABCDEFGH.7")
    ada.answer(ada.sent()[-1], errors.AuthOldRevision())
    assert [record.method for record in ada.sent()] == [Method.PUT]


def test_a_given_token_is_not_tried_until_the_deadline() -> None:
    ada = Harness(login=Login("ada", Token("a.b.c")))
    call = ada.call()
    ada.connect()
    for _ in range(2):
        ada.answer(ada.sent()[-1], errors.AuthOldRevision())
    assert ada.finished() == [call]


def test_other_refusals_are_answers() -> None:
    """An empty name is only a sign of authentication if the client has no token."""
    ada = harness()
    call = ada.call(Method.USER_ADD)
    ada.connect()
    log_in(ada)
    _, _, add = ada.sent()
    ada.answer(add, errors.UserEmpty())
    assert ada.finished() == [call]
    assert isinstance(call.error, errors.UserEmpty)


def test_a_client_whose_key_names_its_user_sends_a_call_again_when_permissions_have_changed() -> None:
    """Until the deadline. It has no token to renew, so that it has none is an answer."""
    client = Harness()
    put = client.call()
    client.connect()
    while not put.finished:
        (record,) = client.sent()
        assert record.status == 0
        client.answer(record, errors.AuthOldRevision())
        client.advance(0.5)
    assert put.attempts > 2
    assert isinstance(put.error, errors.AuthOldRevision)
    put = client.call()
    client.answer(*client.sent(), errors.UserEmpty())
    assert isinstance(put.error, errors.UserEmpty)


def test_a_cluster_without_authentication_needs_no_token_until_it_has_some() -> None:
    ada = harness()
    ada.call()
    ada.connect()
    ada.advance(0)
    (asked,) = ada.sent()
    ada.answer(asked, errors.AuthNotEnabled())
    (put,) = ada.sent()
    assert put.status == 0
    ada.answer(put, errors.UserEmpty())
    log_in(ada)
    assert [record.kind for record in ada.sent()] == [Kind.TOKEN, Kind.CALL, Kind.CALL]


def test_a_wrong_password_ends_the_waiting_calls_at_once_and_the_next_call_tries_again() -> None:
    ada = harness()
    calls: list[Call] = [ada.call(), ada.read()]
    ada.connect()
    ada.advance(0)
    (asked,) = ada.sent()
    ada.answer(asked, errors.AuthFailed())
    assert ada.finished() == calls
    assert {type(call.error) for call in calls} == {errors.AuthFailed}
    ada.advance(60)
    assert ada.sent() == []
    ada.call()
    log_in(ada)
    assert ada.sent()[-1].method == Method.PUT


def test_a_login_that_the_cluster_cannot_answer_now_is_tried_again_elsewhere() -> None:
    ada = harness(A, B)
    call = ada.call()
    ada.connect()
    ada.advance(0)
    (asked,) = ada.sent()
    ada.answer(asked, errors.NoLeader())
    assert ada.core.current is None
    assert ada.connect().endpoint == B
    ada.advance(backoff.RETRY.first)
    log_in(ada)
    assert ada.sent()[-1].method == Method.PUT
    assert not call.finished


def test_the_only_node_is_asked_again_after_a_while() -> None:
    ada = harness(A)
    ada.call(timeout=60)
    ada.connect()
    ada.advance(0)
    (asked,) = ada.sent()
    ada.answer(asked, errors.TimedOut())
    assert ada.sent() == []
    ada.advance(1)
    (asked,) = ada.sent()  # this one gets no answer
    ada.advance(LOGIN_SECONDS)
    log_in(ada)
    assert ada.sent()[-1].method == Method.PUT


def test_the_login_timeout_doubles_until_a_login_succeeds() -> None:
    login, now = Login("ada", "pw"), 0.0
    login.tick(now)
    for seconds in (LOGIN_SECONDS, 10, 20, 40, LOGIN_SECONDS_MAX, LOGIN_SECONDS_MAX):
        assert login.record(1)
        assert not login.tick(now + seconds - 0.1)
        now += seconds
        assert login.tick(now)
        login.lost()  # the client moves to another node
        assert login.is_awaited
        login.tick(now)
    login.answered(0, pb.AuthenticateResponse(token="t").SerializeToString(), now, random.Random(0))
    assert not login.is_awaited
    login.refused(b"t")
    login.tick(now)
    assert login.due_at == now + LOGIN_SECONDS


def test_a_client_whose_logins_are_refused_tries_again_later_and_later_and_at_no_other_node() -> None:
    ada = harness(A, B)
    call = ada.call(timeout=60)
    ada.connect()
    ada.advance(0)
    for pause in (1, 2, 4):
        (asked,) = ada.sent()
        ada.answer(asked, errors.TooManyRequests())
        ada.advance(pause / 2 - 0.01)
        assert ada.sent() == []
        ada.advance(pause / 2 + 0.01)
    ada.lose()
    ada.connect()
    log_in(ada)
    assert ada.sent()[-1].method == Method.PUT
    assert not call.finished


def test_the_only_error_of_a_call_that_waited_for_a_login_is_the_refusal() -> None:
    ada = harness()
    call = ada.call(timeout=0.4)
    ada.connect()
    ada.advance(0)
    (asked,) = ada.sent()
    ada.answer(asked, errors.TooManyRequests())
    ada.advance(0.5)
    assert ada.finished() == [call]
    assert isinstance(call.error, errors.TooManyRequests)


def test_a_call_that_was_cancelled_while_it_waited_for_a_login_keeps_its_error() -> None:
    ada = harness()
    call = ada.call()
    ada.connect()
    ada.advance(0)
    (asked,) = ada.sent()
    ada.core.cancel(call)
    ada.answer(asked, errors.TooManyRequests())
    assert isinstance(call.error, errors.Ambiguous)


def test_a_batch_that_was_not_sent_is_sent_again_with_its_token() -> None:
    ada = harness()
    ada.call()
    ada.connect()
    ada.advance(0)
    ada.core.requeue(ada.core.next_batch())
    log_in(ada)
    ada.core.requeue(ada.core.next_batch())
    assert [record.kind for record in ada.sent()] == [Kind.TOKEN, Kind.CALL, Kind.CALL]


def test_a_user_needs_a_password() -> None:
    with pytest.raises(ValueError, match="a user and a password"):
        kvorum.client(user="ada")
    with pytest.raises(ValueError, match="a user and a password"):
        aio.client(password="pw")


# ---- both clients, with a node


@pytest.fixture
def guarded(node: FakeNode) -> FakeNode:
    """A node that only ada may use."""
    node.users = {"ada": "pw"}
    return node


def test_calls_watches_and_leases_go_on_when_the_token_has_ended(guarded: FakeNode) -> None:
    with kvorum.client(guarded.address, user="ada", password="pw") as client:
        events, cancel = client.watch("k")
        client.put("k", "1")
        assert next(events).value == b"1"
        assert guarded.logins == 1
        guarded.tokens.clear()
        client.put("k", "2")
        assert next(events).value == b"2"
        guarded.tokens.clear()
        guarded.cut_watches()  # the watch is created again, with a token that has ended
        client.put("k", "3")
        assert next(events).value == b"3"
        cancel()


def test_a_watch_ends_when_the_password_has_changed(guarded: FakeNode) -> None:
    with kvorum.client(guarded.address, user="ada", password="pw") as client:
        events, _ = client.watch("k")
        guarded.users = {"ada": "other"}
        guarded.tokens.clear()
        guarded.cut_watches()
        with pytest.raises(errors.AuthFailed):
            next(events)
        with pytest.raises(errors.AuthFailed):
            client.watch("k")


def test_many_threads_log_in_once(guarded: FakeNode) -> None:
    with kvorum.client(guarded.address, user="ada", password="pw") as client:
        threads = [threading.Thread(target=client.put, args=("k", str(i))) for i in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert client.get_response("k").kvs[0].version == 8
        assert guarded.logins == 1


def test_a_wrong_password_and_none(guarded: FakeNode) -> None:
    with kvorum.client(guarded.address, user="ada", password="x", timeout=60) as client:
        with pytest.raises(errors.AuthFailed):
            client.get("k")
        with pytest.raises(errors.AuthFailed):
            client.watch("k")
    with kvorum.client(guarded.address) as client:
        with pytest.raises(errors.UserEmpty):
            client.get("k")
        with pytest.raises(errors.UserEmpty):
            client.watch("k")


def test_the_asyncio_client_does_the_same(guarded: FakeNode) -> None:
    async def main() -> None:
        async with aio.client(guarded.address, user="ada", password="pw") as client:
            async with client.watch("k") as events:
                await client.put("k", "1")
                assert (await anext(events)).value == b"1"
                guarded.tokens.clear()
                guarded.cut_watches()
                await client.put("k", "2")
                assert (await anext(events)).value == b"2"
                guarded.users = {"ada": "other"}
                guarded.tokens.clear()
                guarded.cut_watches()
                with pytest.raises(errors.AuthFailed):
                    await anext(events)
            with pytest.raises(errors.AuthFailed):
                await client.get("k")

    asyncio.run(main())


def test_a_token_that_one_member_gave_is_used_at_the_next(start: Start) -> None:
    store = Store()
    first, second = start(store), start(store)
    first.users = second.users = {"ada": "pw"}
    second.tokens = first.tokens
    with kvorum.client([first.address, second.address], spread=False, user="ada", password="pw") as client:
        client.put("k", "1")
        first.close()
        assert client.get("k")[0] == b"1"
        assert second.logins == 0
