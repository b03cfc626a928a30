package io.kvorum;

/**
 * The latest series of refusals of the client's CURVE key, which tells how long running watches outlast them. While
 * keys are rotated, the two ends can disagree for a while. That looks like a mistake in the settings, and only time
 * tells the two apart.
 */
final class Refusals {
    private static final long PATIENCE_NANOS = 60 * Loop.SECOND;
    /** A refused watch asks again about once a second. After this time, a refusal begins a new series. */
    private static final long GAP_NANOS = 15 * Loop.SECOND;

    private boolean empty = true;
    private long firstAt;
    private long lastAt;

    void add(long now) {
        if (empty || now > lastAt + GAP_NANOS) {
            firstAt = now;
        }
        empty = false;
        lastAt = now;
    }

    void clear() {
        empty = true;
    }

    boolean arePermanent() {
        return !empty && lastAt - firstAt >= PATIENCE_NANOS;
    }
}
