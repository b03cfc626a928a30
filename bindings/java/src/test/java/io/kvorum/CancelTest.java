package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.kvorum.proto.RangeResponse;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** docs/internals/protocol.md, "Cancelling a read". */
class CancelTest extends WithFakeNode {
    private void expectCancellation(FakeNode.Request read) {
        WireRecord record = node.next().record();
        assertEquals(List.of(Method.RANGE.number, WireRecord.STREAM_CLOSE, read.record().id(), 0),
                List.of(record.method(), record.kind(), record.id(), record.payload().remaining()));
    }

    /** The next record is a new read, and the connection still works. */
    private void expectNothingElse() {
        CompletableFuture<?> get = client.get("k");
        FakeNode.Request request = node.next();
        assertEquals(WireRecord.CALL, request.record().kind());
        node.reply(request, RangeResponse.getDefaultInstance());
        get.join();
    }

    @Test
    void cancelledReadIsCancelledAtTheNodeAndALateResponseIsIgnored() {
        CompletableFuture<?> get = client.get("k");
        FakeNode.Request read = node.expect(Method.RANGE);
        get.cancel(false);
        expectCancellation(read);
        node.reply(read, RangeResponse.getDefaultInstance());
        expectNothingElse();
        expectNothingElse();
    }

    @Test
    void readsThatTimeOutOrMoveAreCancelledOnAConnectionThatStaysOpen() {
        client.compact(1); // It cannot be resent, so it keeps the connection open.
        node.expect(Method.COMPACT);
        client.get("moves");
        FakeNode.Request moved = node.expect(Method.RANGE);
        CompletableFuture<?> get = client.withTimeout(Duration.ofMillis(600)).get("k");
        FakeNode.Request expired = node.expect(Method.RANGE);
        failure(UnavailableException.class, get);
        expectCancellation(expired);
        expectCancellation(moved);
    }

    @Test
    void writeIsNotCancelled() {
        CompletableFuture<?> put = client.put("k", "v");
        node.expect(Method.PUT);
        put.cancel(false);
        expectNothingElse();
    }

    @Test
    void olderNodeGetsNoCancellation() {
        node.cancellation = false;
        CompletableFuture<?> get = client.get("k");
        node.expect(Method.RANGE);
        get.cancel(false);
        expectNothingElse();
    }
}
