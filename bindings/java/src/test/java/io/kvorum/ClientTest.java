package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.kvorum.proto.LeaseGrantResponse;
import io.kvorum.proto.LeaseRevokeRequest;
import io.kvorum.proto.PutResponse;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.TxnResponse;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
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
    void loopbackAndWildcardOfRemoteNodeAreReplaced() {
        Address via = Address.parse("[fd00::1]:2381").orElseThrow();
        for (String advertised : List.of("tcp://127.0.0.1:9", "tcp://0.0.0.0:9", "tcp://[::]:9", "tcp://localhost:9")) {
            assertEquals("[fd00::1]:9", Address.parse(advertised).orElseThrow().seenFrom(via).toString());
        }
        assertEquals("b:9", new Address("b", 9).seenFrom(via).toString());
    }
}
