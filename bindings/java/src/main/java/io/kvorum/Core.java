package io.kvorum;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/** The parts of a client, which its views, watches, leases and locks share. */
final class Core {
    private static final long PROGRESS_NANOS = 2 * Loop.SECOND;
    private static final long DISCOVERY_NANOS = 30 * Loop.SECOND;
    private static final long CLOSE_STEP_NANOS = Loop.SECOND;

    final Loop loop = new Loop();
    final Calls calls;
    final Watches watches;
    final Set<Lease> leases = new LinkedHashSet<>();
    private boolean closing;

    Core(Options options) {
        calls = new Calls(loop, options, this::refused);
        watches = new Watches(loop, calls, options.curve());
        every(PROGRESS_NANOS, watches::requestProgress);
        every(DISCOVERY_NANOS, calls::discover);
        loop.launch(this::send, this::abort);
    }

    private void every(long nanos, Runnable task) {
        loop.after(nanos, () -> {
            task.run();
            every(nanos, task);
        });
    }

    private void send() {
        watches.send();
        calls.send();
    }

    private void refused(KvorumException reason) {
        watches.refuse(reason);
    }

    private void abort() {
        calls.abort();
        watches.abort();
        List.copyOf(leases).forEach(Lease::lose);
    }

    /** Gives unfinished writes a second, frees the session, and waits for the I/O thread. */
    void close() {
        loop.execute(() -> {
            if (closing) {
                return;
            }
            closing = true;
            CompletableFuture<Void> written = calls.writesEnded();
            loop.after(CLOSE_STEP_NANOS, () -> written.complete(null));
            written.handle((nothing, error) -> calls.closeSession(CLOSE_STEP_NANOS))
                    .thenAccept(freed -> freed.whenComplete((response, error) -> loop.stop()));
        });
        loop.stopped.join();
    }
}
