package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.kvorum.proto.AuthenticateResponse;
import io.kvorum.proto.HelloResponse;
import io.kvorum.proto.PutResponse;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** The table in docs/internals/protocol.md, "Exactly-once writes", and protocol violations. */
class ResendTest extends WithFakeNode {
    private CompletableFuture<PutResponse> put;

    private FakeNode.Request start() {
        put = client.put("k", "v");
        return node.expect(Method.PUT);
    }

    private FakeNode.Request startInDoubt() {
        FakeNode.Request first = start();
        node.fail(first, 14, TIMED_OUT);
        return expectSame(first);
    }

    private FakeNode.Request expectSame(FakeNode.Request first) {
        FakeNode.Request again = node.expect(Method.PUT);
        assertEquals(List.of("s1", first.record().id()), List.of(again.session(), again.record().id()));
        return again;
    }

    private void succeed(FakeNode.Request request) {
        node.reply(request, DONE);
        assertEquals(DONE, put.join());
    }

    @Test
    void writeInDoubtKeepsItsIdThroughErrorsWithoutEffect() {
        FakeNode.Request request = startInDoubt();
        node.fail(request, 14, Errors.NO_LEADER);
        node.fail(expectSame(request), 8, Errors.TOO_MANY_REQUESTS);
        succeed(expectSame(request));
    }

    @Test
    void errorsWithoutEffectLeaveNoDoubt() {
        node.fail(start(), 14, Errors.NO_LEADER);
        node.fail(node.expect(Method.PUT), 8, Errors.TOO_MANY_REQUESTS);
        node.fail(node.expect(Method.PUT), 5, Errors.LEASE_NOT_FOUND);
        failure(RefusedException.class, put);
    }

    @Test
    void recordedErrorEndsTheDoubt() {
        node.respond(startInDoubt(), WireRecord.RECORDED_ERROR, 5,
                Errors.LEASE_NOT_FOUND.getBytes(StandardCharsets.UTF_8));
        assertEquals(Errors.LEASE_NOT_FOUND, failure(RefusedException.class, put).getMessage());
    }

    @Test
    void otherErrorOfWriteInDoubtIsAmbiguous() {
        node.fail(startInDoubt(), 7, "etcdserver: permission denied");
        failure(AmbiguousException.class, put);
    }

    @Test
    void expiredSessionIsReplaced() {
        FakeNode.Request first = start();
        node.fail(first, 5, Errors.SESSION_NOT_FOUND);
        FakeNode.Request second = node.expect(Method.PUT);
        assertEquals("s2", second.session());
        assertTrue(second.record().id() > first.record().id());
        succeed(second);
    }

    @Test
    void expiredSessionOfWriteInDoubtIsAmbiguous() {
        node.fail(startInDoubt(), 5, Errors.SESSION_NOT_FOUND);
        failure(AmbiguousException.class, put);
    }

    @Test
    void writeInDoubtIsResentAfterNewLogin() {
        client.close();
        client = builder().user("ada", "secret").build();
        put = client.put("k", "v");
        node.reply(node.expect(Method.AUTHENTICATE), AuthenticateResponse.newBuilder().setToken("1").build());
        FakeNode.Request first = node.expect(Method.PUT);
        node.fail(first, 14, TIMED_OUT);
        node.fail(expectSame(first), 16, Errors.INVALID_TOKEN);
        node.reply(node.expect(Method.AUTHENTICATE), AuthenticateResponse.newBuilder().setToken("2").build());
        succeed(expectSame(first));
    }

    @Test
    void withoutSessionsWriteIsSentOnce() {
        node.sessions = false;
        FakeNode.Request request = start();
        assertEquals("", request.session());
        node.fail(request, 14, TIMED_OUT);
        assertEquals(TIMED_OUT, failure(AmbiguousException.class, put).getMessage());
    }

    @Test
    void writeInDoubtAvoidsNodeWithoutSessions() {
        FakeNode.Request first = start();
        node.fail(first, 14, TIMED_OUT);
        node.reply(node.expect(Method.HELLO), HelloResponse.newBuilder().setRequestBytesMax(100).build());
        FakeNode.Request again = expectSame(first);
        assertEquals(1, node.sessionsOpened);
        succeed(again);
    }

    @Test
    void acknowledgementIsTheLowestUnfinishedWrite() {
        FakeNode.Request first = start();
        client.put("k", "w");
        FakeNode.Request second = node.expect(Method.PUT);
        assertEquals(first.record().id(), second.acknowledged());
        succeed(first);
        client.put("k", "x".repeat(500_000));
        assertEquals(second.record().id(), node.expect(Method.PUT).acknowledged());
    }

    @Test
    void deadlineIsAmbiguousOnlyAfterSending() {
        failure(UnavailableException.class, client.withTimeout(Duration.ofMillis(1)).put("k", "v"));
        succeed(start());
        assertEquals(4, failure(AmbiguousException.class,
                client.withTimeout(Duration.ofMillis(500)).put("k", "v")).code());
    }

    @Test
    void protocolViolationEndsTheConnection() {
        FakeNode.Request request = start();
        long id = request.record().id();
        byte[] good = FakeNode.encode(3, WireRecord.REPLY, 0, id, DONE.toByteArray());
        List<byte[][]> violations = List.of(
                new byte[][] {good, good},
                new byte[][] {Arrays.copyOf(good, good.length - 1)},
                new byte[][] {FakeNode.encode(2, WireRecord.REPLY, 0, id, FakeNode.NOTHING)},
                new byte[][] {FakeNode.encode(3, WireRecord.STREAM_MESSAGE, 0, id, FakeNode.NOTHING)},
                new byte[][] {FakeNode.encode(3, WireRecord.REPLY, 0, id, new byte[] {-1})});
        for (byte[][] frames : violations) {
            node.send(request, frames);
            FakeNode.Request again = expectSame(request);
            assertFalse(Arrays.equals(request.peer(), again.peer()));
            request = again;
        }
        node.send(request, FakeNode.encode(0, WireRecord.CHUNK, 1, 0, Arrays.copyOf(good, 5)));
        node.send(request, FakeNode.NOTHING);
        node.send(request, FakeNode.encode(0, WireRecord.CHUNK, 0, 0, Arrays.copyOfRange(good, 5, good.length)));
        assertEquals(DONE, put.join());
    }
}
