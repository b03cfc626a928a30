package io.kvorum.bench;

import java.util.concurrent.CompletableFuture;

/** Counts the events of one watch. */
final class Replay {
    /** Completes with the number of right events, once as many as expected have arrived. */
    final CompletableFuture<Long> done = new CompletableFuture<>();

    private long missing;
    private long right;

    Replay(int expected) {
        missing = expected;
    }

    synchronized void add(int events, long rightEvents) {
        missing -= events;
        right += rightEvents;
        if (missing <= 0) {
            done.complete(right);
        }
    }
}
