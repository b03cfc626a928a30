package io.kvorum;

import java.time.Duration;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Function;

/** The time that an {@link Update} has for all its runs, and its waits, which an interrupt ends. */
final class UpdateBudget {
    private static final long BACKOFF_NANOS_MAX = Loop.SECOND;
    /** The delay may exceed that maximum up to this many times a run's duration, so that an overload eases. */
    private static final int BACKOFF_RUNS_MAX = 16;
    /** No run begins after this share of the timeout, because a commit that the deadline cuts short is ambiguous. */
    private static final double LAST_RUN_SHARE = 0.9;

    private final Client client;
    private final long began = System.nanoTime();
    private long runBegan = began;
    private volatile int conflicts;

    UpdateBudget(Client client) {
        this.client = client;
    }

    /** Makes a call that ends by the deadline, and waits for it. Nothing is sent if the deadline has passed. */
    <T> T call(Function<Client, CompletableFuture<T>> start) {
        if (Thread.currentThread().isInterrupted()) {
            throw interrupted();
        }
        long left = client.timeoutNanos - (System.nanoTime() - began);
        if (left <= 0) {
            throw exceeded();
        }
        CompletableFuture<T> response = start.apply(client.withTimeout(Duration.ofNanos(left)));
        try {
            return response.get();
        } catch (ExecutionException e) {
            throw e.getCause() instanceof RuntimeException cause ? cause : new IllegalStateException(e.getCause());
        } catch (InterruptedException _) {
            response.cancel(false);
            throw interrupted();
        }
    }

    /** Waits before the next run. The delay grows with the last run's duration, in which contenders collide. */
    void backOff() {
        conflicts++;
        long now = System.nanoTime();
        double untilLastRun = client.timeoutNanos * LAST_RUN_SHARE - (now - began);
        if (untilLastRun <= 0) {
            throw exceeded();
        }
        double duration = now - runBegan;
        double longest = Math.min(Math.max(BACKOFF_NANOS_MAX, BACKOFF_RUNS_MAX * duration), untilLastRun);
        double window = Math.min(Math.scalb(duration, conflicts), longest);
        try {
            Thread.sleep(Duration.ofNanos((long) (ThreadLocalRandom.current().nextDouble() * window)));
        } catch (InterruptedException _) {
            throw interrupted();
        }
        runBegan = System.nanoTime();
    }

    private UnavailableException exceeded() {
        return new UnavailableException(Errors.DEADLINE_EXCEEDED,
                "kvorum: the update has timed out and written nothing (conflicts: " + conflicts + ")");
    }

    /** Sets the thread's interrupt status again, and returns the exception for it. */
    private static CancellationException interrupted() {
        Thread.currentThread().interrupt();
        return new CancellationException("interrupted during an update");
    }
}
