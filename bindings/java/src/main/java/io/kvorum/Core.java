package io.kvorum;

import com.google.protobuf.ByteString;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/** The parts of a client, which its views, watches, leases and locks share. */
final class Core {
    private static final long PROGRESS_NANOS = 2 * Loop.SECOND;
    private static final long DISCOVERY_NANOS = 30 * Loop.SECOND;
    private static final long CLOSE_STEP_NANOS = Loop.SECOND;

    final Loop loop;
    final Calls calls;
    /** Renewals have their own connection, so that they never wait for a large request or response. */
    final Calls renewals;
    final Watches watches;
    final Health health;
    /** The entry that uses a key. Contenders that share a lease would have the same key, so they take turns. */
    final Map<ByteString, QueueEntry> entries = new HashMap<>();
    final Waits waits = new Waits();
    final Set<Lease> leases = new LinkedHashSet<>();
    final Set<ViewFollower> views = new LinkedHashSet<>();
    private boolean closing;

    Core(Options options) {
        loop = new Loop(options.executor());
        Members members = new Members(options.endpoints(), options.discover(), options.spread());
        Login login = new Login(loop, options.credentials(), this::loginRefused);
        calls = new Calls(loop, options, members, login, this::refused);
        renewals = new Calls(loop, options, members, login, reason -> { });
        watches = new Watches(loop, calls, options.curve());
        health = new Health(loop, calls, options);
        calls.health = health;
        every(PROGRESS_NANOS, watches::requestProgress);
        every(DISCOVERY_NANOS, calls::refreshMembers);
        loop.launch(this::send, this::abort);
    }

    private void every(long nanos, Runnable task) {
        loop.after(nanos, () -> {
            task.run();
            every(nanos, task);
        });
    }

    private void send() {
        renewals.send();
        watches.send();
        calls.send();
        if (calls.isUsed() || renewals.isUsed()) {
            health.start();
        }
        health.send();
    }

    private void refused(KvorumException reason) {
        watches.refuse(reason);
    }

    private void loginRefused(KvorumException reason) {
        calls.refuse(reason);
        renewals.refuse(reason);
    }

    /** Whether the application has closed the client, as opposed to a failure of its I/O thread. */
    boolean isClosing() {
        return closing;
    }

    private void abort() {
        health.state.close();
        calls.abort();
        renewals.abort();
        watches.abort();
        List.copyOf(leases).forEach(Lease::lose);
        waits.abort();
        List.copyOf(views).forEach(ViewFollower::abort);
    }

    /** Gives unfinished writes a second, frees the session, and waits for the I/O thread. */
    void close() {
        health.state.close();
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
