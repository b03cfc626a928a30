package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.TxnResponse;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** The threads and exceptions of an update. The conformance suite has its other rules. */
class UpdateTest extends WithFakeNode {
    @Test
    void theFunctionRunsOnTheCallingThreadAndItsExceptionIsNotWrapped() {
        assertSame(Thread.currentThread(), client.update(_ -> Thread.currentThread()));
        RuntimeException own = new CompactedException(0);
        assertSame(own, assertThrows(RuntimeException.class, () -> client.update(_ -> {
            throw own;
        })));
    }

    @Test
    void aCallbackOfTheClientMayUpdate() {
        CompletableFuture<String> done = client.put("k", "").thenApply(_ -> client.update(update -> {
            update.put("copy", update.get("k").isPresent() ? "present" : "missing");
            return "result";
        }));
        node.reply(node.expect(Method.PUT), DONE);
        node.reply(node.expect(Method.RANGE), RangeResponse.newBuilder().setHeader(header(7)).build());
        node.reply(node.expect(Method.TXN), TxnResponse.newBuilder().setSucceeded(true).build());
        assertEquals("result", done.join());
    }

    @Test
    void aNodesErrorForAReadIsNotAmbiguous() {
        CompletableFuture<?> done = CompletableFuture.supplyAsync(() -> client.update(update -> update.get("k")),
                Thread::startVirtualThread);
        node.fail(node.expect(Method.RANGE), 13, "the read has failed");
        assertEquals("the read has failed", failure(UnavailableException.class, done).getMessage());
    }

    @Test
    void anInterruptEndsAReadAndStaysSet() throws InterruptedException {
        CompletableFuture<RuntimeException> thrown = new CompletableFuture<>();
        CompletableFuture<Boolean> interrupted = new CompletableFuture<>();
        Thread thread = Thread.ofVirtual().start(() -> {
            try {
                client.update(update -> update.get("k"));
            } catch (RuntimeException e) {
                thrown.complete(e);
                interrupted.complete(Thread.interrupted());
            }
        });
        node.expect(Method.RANGE);
        thread.interrupt();
        thread.join();
        assertInstanceOf(CancellationException.class, thrown.getNow(null));
        assertTrue(interrupted.join());
    }
}
