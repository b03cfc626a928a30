package io.kvorum;

import java.util.concurrent.CompletableFuture;

/** Tells the application of a lost lease or lock. Each future has its own task, so one callback delays no other. */
final class Loss {
    private final Loop loop;
    private final CompletableFuture<Void> happened = new CompletableFuture<>();

    Loss(Loop loop) {
        this.loop = loop;
    }

    /** On the I/O thread. */
    void report() {
        happened.complete(null);
    }

    CompletableFuture<Void> future() {
        Result<Void> lost = new Result<>();
        if (happened.isDone() || !loop.execute(() -> happened.thenRun(() -> loop.callbacks.addLoss(lost)))) {
            if (!happened.isDone()) {
                loop.stopped.join(); // The client is closing, and reports its losses meanwhile.
            }
            if (happened.isDone()) {
                lost.complete(null);
            }
        }
        return lost;
    }
}
