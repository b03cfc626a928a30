package io.kvorum;

import java.util.concurrent.ThreadLocalRandom;

/** The delays before another attempt, which are the same in every language's client (docs/internals/protocol.md). */
enum Backoff {
    /** Before a request is sent again that a node could not serve. */
    RETRY(25 * Loop.MILLISECOND, 500 * Loop.MILLISECOND),
    /** Before an endpoint is dialed again, and between the attempts of work in the background. */
    RECONNECT(50 * Loop.MILLISECOND, Loop.SECOND),
    /** Before the next login, at any member, after one was rate-limited. */
    LOGIN(Loop.SECOND, 60 * Loop.SECOND);

    private static final int DOUBLINGS_MAX = 16;

    private final long firstNanos;
    private final long longestNanos;

    Backoff(long firstNanos, long longestNanos) {
        this.firstNanos = firstNanos;
        this.longestNanos = longestNanos;
    }

    /** The delay after so many failures in a row, from 1. It doubles each time. Jitter shortens it by up to half. */
    long nanos(int failures) {
        long limit = Math.min(longestNanos, firstNanos << Math.clamp(failures - 1, 0, DOUBLINGS_MAX));
        return ThreadLocalRandom.current().nextLong(limit / 2, limit);
    }
}
