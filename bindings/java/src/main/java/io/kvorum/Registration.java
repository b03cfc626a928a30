package io.kvorum;

import com.google.protobuf.ByteString;
import com.google.protobuf.TextFormat;
import io.kvorum.proto.Event;
import io.kvorum.proto.PutRequest;
import io.kvorum.proto.PutResponse;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.WatchCreateRequest;
import java.lang.System.Logger.Level;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;

/**
 * Keeps the key of an {@link Instance} in place. All of this runs on the I/O thread.
 *
 * <p>Each attempt puts the key with a new lease, which is revoked if the attempt fails. A put that arrives after that
 * is refused, so no key outlives its instance. The key itself is never deleted, because another instance with the same
 * address may have replaced it. For the same reason, any key of that name counts as present.
 */
final class Registration implements Watcher.Sink {
    private static final long RETRY_NANOS = Loop.SECOND;
    /** The pause after a user was not allowed to read the key. One that only registers needs no such permission. */
    private static final long DENIED_NANOS = 60 * Loop.SECOND;

    final Core core;
    private final Keys key;
    private final ByteString metadata;
    private final long ttlSeconds;
    private final long timeoutNanos;
    /** The grant of the latest attempt. */
    private CompletableFuture<Lease> granted;
    /** The lease of the latest successful attempt, or null. Even if it counts as lost, it may still have the key. */
    private Lease lease;
    /** The watch for the key's deletion, or null. */
    private Watcher watcher;
    /** Null until the instance is closed. */
    private CompletableFuture<Void> ended;

    Registration(Core core, Keys key, ByteString metadata, long ttlSeconds, long timeoutNanos) {
        this.core = core;
        this.key = key;
        this.metadata = metadata;
        this.ttlSeconds = ttlSeconds;
        this.timeoutNanos = timeoutNanos;
    }

    /** Makes the first attempt. If that fails or is cancelled, the registration ends. */
    CompletableFuture<Void> start() {
        CompletableFuture<Void> started = attempt(timeoutNanos).copy();
        started.exceptionallyCompose(error -> end());
        return started;
    }

    private CompletableFuture<Void> attempt(long nanos) {
        granted = Lease.grant(core, ttlSeconds, nanos);
        return granted.thenCompose(fresh -> {
            PutRequest put = PutRequest.newBuilder().setKey(key.key()).setValue(metadata).setLease(fresh.id()).build();
            return core.calls.call(Method.PUT, put, PutResponse.parser(), nanos).whenComplete((done, error) -> {
                if (error != null) {
                    fresh.end();
                }
            }).thenAccept(done -> registered(fresh, done.getHeader().getRevision()));
        });
    }

    private boolean isOver() {
        return ended != null || core.isClosing() || core.calls.isClosed();
    }

    private void registered(Lease fresh, long revision) {
        lease = fresh;
        watchAfter(revision);
        fresh.ended.thenRun(() -> {
            stopWatching();
            core.loop.after(0, () -> registerAgain(null));
        });
    }

    /** Repeats attempts until one succeeds. {@code previous} is the error of the last one, or null. */
    private void registerAgain(Throwable previous) {
        if (isOver()) {
            return;
        }
        attempt(Math.max(timeoutNanos, Calls.INTERNAL_TIMEOUT_NANOS)).whenComplete((done, wrapped) -> {
            if (wrapped == null && previous != null) {
                warn("is registered again");
            }
            if (wrapped == null || isOver()) {
                return;
            }
            Throwable error = Errors.unwrap(wrapped);
            if (previous == null || previous.getClass() != error.getClass()) {
                warn("is not registered, and tries again: " + error.getMessage());
            }
            core.loop.after(RETRY_NANOS, () -> registerAgain(error));
        });
    }

    private void warn(String what) {
        String message = "the instance " + TextFormat.escapeBytes(key.key()) + " " + what;
        core.loop.callbacks.addListener(() -> Loop.LOG.log(Level.WARNING, message));
    }

    private void watchAfter(long revision) {
        watcher = new Watcher(key.watchRequest().addFilters(WatchCreateRequest.FilterType.NOPUT)
                .setStartRevision(revision + 1).build(), this);
        watcher.seen = revision;
        core.watches.add(watcher, Arguments.FOREVER_NANOS);
    }

    private void stopWatching() {
        core.watches.remove(watcher);
        watcher = null;
    }

    /** The key is deleted. The end of the lease starts the next attempt. */
    @Override
    public boolean deliver(List<Event> events, int bytes) {
        lease.end();
        return true;
    }

    @Override
    public void fail(KvorumException error) {
        readLater(watcher, error);
    }

    /** Finds out whether the key exists, in place of a watch that has failed. */
    private void readLater(Watcher failed, Throwable cause) {
        boolean isDenied = cause instanceof RefusedException refusal && refusal.code() == Errors.PERMISSION_DENIED
                && !Errors.isRefusedKey(refusal);
        core.loop.after(isDenied ? DENIED_NANOS : RETRY_NANOS, () -> core.calls
                .call(Method.RANGE, failed.probe(), RangeResponse.parser(), Calls.INTERNAL_TIMEOUT_NANOS)
                .whenComplete((found, error) -> {
                    if (watcher != failed) {
                        return;
                    }
                    if (error != null) {
                        readLater(failed, error);
                    } else if (found.getCount() == 0) {
                        lease.end();
                    } else {
                        watchAfter(found.getHeader().getRevision());
                    }
                }));
    }

    /** Revokes the leases that may have the key. The result fails only if the cluster refuses that. */
    CompletableFuture<Void> end() {
        if (ended != null) {
            return ended.handle((nothing, error) -> null);
        }
        granted.cancel(false);
        Lease latest = granted.isCompletedExceptionally() ? null : granted.resultNow();
        ended = CompletableFuture.allOf(revoke(lease), revoke(latest));
        return ended.copy();
    }

    private static CompletableFuture<Void> revoke(Lease lease) {
        if (lease == null) {
            return CompletableFuture.completedFuture(null);
        }
        return lease.end().exceptionally(error -> {
            if (Errors.unwrap(error) instanceof RefusedException refusal && !Errors.isRefusedKey(refusal)) {
                throw new CompletionException(refusal);
            }
            return null;
        });
    }
}
