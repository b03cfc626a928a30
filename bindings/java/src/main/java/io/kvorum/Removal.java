package io.kvorum;

import java.util.concurrent.CompletableFuture;
import java.util.function.Predicate;
import java.util.function.Supplier;

/** A revocation or a release. It is repeated in the background until it succeeds or the client closes. */
final class Removal {
    private final Core core;
    private final Supplier<CompletableFuture<?>> send;
    private final Predicate<Throwable> repeats;
    private CompletableFuture<?> latest;
    private Loop.Timer retry;
    private int failures;

    /** {@code repeats} says whether another attempt is of use after an error. */
    Removal(Core core, Supplier<CompletableFuture<?>> send, Predicate<Throwable> repeats) {
        this.core = core;
        this.send = send;
        this.repeats = repeats;
    }

    /** The result of the attempt that is running or has succeeded, or else of a new one. On the I/O thread. */
    CompletableFuture<Void> attempt() {
        if (latest == null || latest.isCompletedExceptionally()) {
            if (retry != null) {
                retry.cancel();
            }
            latest = send.get();
            latest.whenComplete((response, error) -> {
                if (error != null && !core.calls.isClosed() && repeats.test(Errors.unwrap(error))) {
                    retry = core.loop.after(Backoff.RECONNECT.nanos(++failures), this::attempt);
                }
            });
        }
        return latest.thenApply(response -> null);
    }
}
