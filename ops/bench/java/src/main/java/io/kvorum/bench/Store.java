package io.kvorum.bench;

import java.util.concurrent.CompletableFuture;

/** A client under load. Each call completes with the number of right results: keys read or written, or events. */
interface Store extends AutoCloseable {
    CompletableFuture<Long> get(int key);

    CompletableFuture<Long> range();

    CompletableFuture<Long> watch();

    CompletableFuture<Long> put(int key);

    @Override
    void close();
}
