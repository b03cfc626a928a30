package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.kvorum.proto.PutResponse;
import io.kvorum.proto.ResponseHeader;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Timeout;

/** A client of a fake node, for each test. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
abstract class WithFakeNode {
    static final PutResponse DONE = PutResponse.newBuilder().setHeader(header(7)).build();
    static final String TIMED_OUT = "etcdserver: request timed out";

    final FakeNode node = new FakeNode();
    Client client = builder().build();

    final ClientBuilder builder() {
        return Client.builder(node.endpoint).timeout(Duration.ofSeconds(100));
    }

    static ResponseHeader header(long revision) {
        return ResponseHeader.newBuilder().setRevision(revision).build();
    }

    static <E extends Throwable> E failure(Class<E> expected, CompletableFuture<?> future) {
        return assertInstanceOf(expected, assertThrows(CompletionException.class, future::join).getCause());
    }

    @AfterEach
    void stop() {
        node.close();
        client.close();
    }
}
