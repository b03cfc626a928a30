package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.ByteString;
import io.kvorum.proto.LeaseGrantResponse;
import io.kvorum.proto.LeaseRevokeRequest;
import io.kvorum.proto.PutResponse;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.TxnResponse;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

/** Threads, cancellation and arguments. */
class ClientTest extends WithFakeNode {
    @Test
    void callbacksCanWaitForLaterCalls() {
        List<CompletableFuture<PutResponse>> nested = new ArrayList<>();
        for (int i = 0; i < 20; i++) {
            nested.add(client.get("k").thenApply(found -> client.put("k", "v").join()));
        }
        nested.stream().map(each -> node.expect(Method.RANGE)).toList()
                .forEach(get -> node.reply(get, RangeResponse.getDefaultInstance()));
        nested.stream().map(each -> node.expect(Method.PUT)).toList().forEach(put -> node.reply(put, DONE));
        nested.forEach(each -> assertEquals(DONE, each.join()));
    }

    @Test
    void leaseOfCancelledLockIsRevoked() {
        CompletableFuture<Lock> lock = client.lock("name", Duration.ofSeconds(600));
        FakeNode.Request grant = node.expect(Method.LEASE_GRANT);
        lock.cancel(true);
        node.reply(grant, LeaseGrantResponse.newBuilder().setID(42).setTTL(600).build());
        assertEquals(42, node.expect(Method.LEASE_REVOKE).record().parse(LeaseRevokeRequest.parser()).getID());
    }

    @Test
    void waiterWhoseKeyIsGoneDoesNotGetTheLock() {
        CompletableFuture<Lock> lock = client.lock("name", Duration.ofSeconds(600));
        node.reply(node.expect(Method.LEASE_GRANT), LeaseGrantResponse.newBuilder().setID(42).setTTL(600).build());
        node.reply(node.expect(Method.TXN), TxnResponse.newBuilder().setSucceeded(true).setHeader(header(5)).build());
        node.reply(node.expect(Method.TXN), TxnResponse.getDefaultInstance());
        failure(RefusedException.class, lock);
    }

    @Test
    void outageDoesNotReadAsATakenLock() {
        CompletableFuture<Lock> lock = client.lock("name", Duration.ofSeconds(600), Duration.ofMillis(50));
        assertEquals(Errors.UNAVAILABLE, failure(UnavailableException.class, lock).code());
    }

    @Test
    void closingFromCallbackEndsTheOtherCalls() {
        CompletableFuture<Void> closed = client.get("k").thenRun(client::close);
        FakeNode.Request get = node.expect(Method.RANGE);
        CompletableFuture<?> other = client.get("other");
        node.reply(get, RangeResponse.getDefaultInstance());
        closed.join();
        failure(UnavailableException.class, other);
        assertThrows(IllegalStateException.class, () -> client.get("k"));
    }

    @Test
    void badArgumentsAreNamed() {
        Map<String, Runnable> calls = Map.of(
                "http://host:2379", () -> Client.connect("http://host:2379"),
                "host:70000", () -> Client.connect("host:70000"),
                "timeout", () -> client.withTimeout(Duration.ZERO),
                "whole seconds", () -> client.lease(Duration.ofMillis(1500)),
                "name", () -> client.lock("", Duration.ofSeconds(5)),
                "end must not be empty", () -> Keys.range("a", ""),
                "surrogate", () -> client.put("a\ud800", "v"));
        calls.forEach((cause, call) ->
                assertTrue(assertThrows(IllegalArgumentException.class, call::run).getMessage().contains(cause)));
    }

    @Test
    void rangeFromEmptyKeyStartsAtTheFirstKey() {
        assertEquals(Keys.range("\0", "b"), Keys.range("", "b"));
    }

    @Test
    void everyAddressOfANameHasItsTurnHoweverManyConnectionsFail() {
        Members members = new Members(List.of(new Address("name", 1)), false, true);
        Members.Member member = members.next(0);
        int turn = member.turn;
        members.failed(member, turn, 0, false);
        members.failed(member, turn, 0, false);
        assertEquals(turn + 1, member.turn);
    }

    @Test
    void endpointsKeepTheirOrderUnlessSpread() {
        List<Address> given = List.of(new Address("c", 1), new Address("a", 1), new Address("b", 1));
        Members ordered = new Members(given, false, false);
        for (Address expected : given) {
            assertEquals(expected, ordered.next(0).address);
            ordered.failed(ordered.next(0), 0, 0, false);
        }
        assertEquals(3, Stream.generate(() -> new Members(given, false, true).next(0).address).limit(200).distinct()
                .count());
    }

    @Test
    void namespacesNestAndClosingOneLeavesTheClientOpen() {
        Client view = client.namespace("a/").namespace("b/");
        view.withTimeout(Duration.ofSeconds(1)).close();
        view.range(Keys.range("k", "\0"));
        assertEquals(Keys.range("a/b/k", "a/b0").rangeRequest().build(),
                node.expect(Method.RANGE).record().parse(RangeRequest.parser()));
        assertEquals(new Keys(ByteString.fromHex("ff"), Keys.ZERO),
                new Namespace(ByteString.fromHex("ff")).add(Keys.prefix("")));
    }

    @Test
    void loopbackAndWildcardOfRemoteNodeAreReplaced() {
        Address via = Address.parse("[fd00::1]:2381").orElseThrow();
        for (String advertised : List.of("tcp://127.0.0.1:9", "tcp://0.0.0.0:9", "tcp://[::]:9", "tcp://localhost:9")) {
            assertEquals("[fd00::1]:9", Address.parse(advertised).orElseThrow().seenFrom(via).toString());
        }
        assertEquals("b:9", new Address("b", 9).seenFrom(via).toString());
    }
}
