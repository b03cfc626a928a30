package io.kvorum.bench;

import java.util.concurrent.CompletableFuture;

/** A client under load. Both calls complete with whether the result was right. */
interface Store extends AutoCloseable {
    CompletableFuture<Boolean> put(int key);

    CompletableFuture<Boolean> get(int key);

    @Override
    void close();
}
