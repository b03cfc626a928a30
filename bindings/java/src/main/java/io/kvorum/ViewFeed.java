package io.kvorum;

import io.kvorum.proto.Event;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.WatchCreateRequest;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/**
 * One watch of a view. The I/O thread queues its events, and the view's thread takes them. It also knows whether the
 * view is current.
 *
 * <p>The view is in doubt when its stream ends, or an event has waited for too long. It is current again once it has
 * applied everything up to the revision of a linearizable read. That read follows the creation of the stream, because
 * a member without a leader also accepts a stream for a while.
 */
final class ViewFeed implements Watcher.Sink {
    static final long RETRY_NANOS = 500 * Loop.MILLISECOND;
    private static final long LAG_NANOS_MAX = 3 * Loop.SECOND;
    private static final long UNKNOWN = Long.MAX_VALUE;

    /** All events after the previous batch, up to a revision. */
    record Batch(List<Event> events, long revision) { }

    private final Core core;
    private final Watcher watcher;
    private final Runnable currencyChanged;
    private volatile boolean current;

    // The two threads share these fields, under the monitor.
    private List<Event> events = new ArrayList<>();
    private long queuedBytes;
    /** When the first of the queued events arrived. */
    private long queuedAt;
    private boolean suspended;
    /** The revisions up to which the watch has delivered, and the view has applied. */
    private long delivered;
    private long applied;
    /** The view is current once it has applied this revision. */
    private long target;
    private KvorumException failure;

    // These belong to the I/O thread.
    private boolean checksLag;
    /** The linearizable read that is to end the present doubt, or null. */
    private Call<RangeResponse> probe;

    /** Follows {@code keys} after {@code revision}. If that {@code isFresh}, it needs no read to be current. */
    ViewFeed(Core core, Keys keys, long revision, boolean isFresh, Runnable currencyChanged) {
        this.core = core;
        this.currencyChanged = currencyChanged;
        WatchCreateRequest request = keys.watchRequest().setStartRevision(revision + 1).build();
        watcher = new Watcher(request, this);
        watcher.seen = revision;
        delivered = revision;
        applied = revision;
        target = isFresh ? revision : UNKNOWN;
    }

    /** Starts the watch, from any thread. The result completes on the I/O thread, once a member has created it. */
    CompletableFuture<Void> start(long timeoutNanos) {
        if (!core.loop.execute(() -> core.watches.add(watcher, timeoutNanos))) {
            throw Errors.closed();
        }
        return watcher.created;
    }

    /** Ends the watch, from any thread. */
    void stop() {
        core.loop.execute(() -> core.watches.remove(watcher));
    }

    boolean isCurrent() {
        return current;
    }

    /** Waits for the next batch. After the last one, it throws the error that has ended the watch. */
    synchronized Batch take() throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        while (delivered == applied) {
            if (failure != null) {
                throw failure;
            }
            wait();
        }
        Batch batch = new Batch(events, delivered);
        events = new ArrayList<>();
        queuedBytes = 0;
        if (suspended) {
            suspended = false;
            core.loop.execute(() -> core.watches.resume(watcher));
        }
        return batch;
    }

    /** Records that the view shows the batch that it has taken. */
    synchronized void applied(Batch batch) {
        applied = batch.revision();
        updateCurrency();
    }

    private synchronized void aimAt(long revision) {
        target = revision;
        updateCurrency();
    }

    private void updateCurrency() {
        if (current != applied >= target) {
            current = !current;
            currencyChanged.run();
        }
    }

    @Override
    public synchronized void streamCreated() {
        if (target == UNKNOWN) {
            confirm();
        } else {
            updateCurrency();
        }
    }

    @Override
    public synchronized boolean deliver(List<Event> more, int bytes) {
        if (events.isEmpty()) {
            queuedAt = core.loop.now();
        }
        events.addAll(more);
        queuedBytes += Watch.weigh(more, bytes);
        suspended = queuedBytes >= Watch.QUEUED_BYTES_MAX;
        progressed(more.getLast().getKv().getModRevision());
        if (!checksLag) {
            checkLag();
        }
        return !suspended;
    }

    @Override
    public synchronized void progressed(long revision) {
        delivered = revision;
        notifyAll();
    }

    @Override
    public void streamEnded() {
        if (watcher.created.isDone()) {
            doubt();
        }
    }

    @Override
    public synchronized void fail(KvorumException error) {
        failure = error;
        doubt();
        notifyAll();
    }

    private void doubt() {
        Call<RangeResponse> outdated = probe;
        probe = null;
        if (outdated != null) {
            outdated.cancel(false);
        }
        aimAt(UNKNOWN);
    }

    /** Doubts the view if an event has waited for too long. It repeats while events are queued. */
    private synchronized void checkLag() {
        checksLag = !events.isEmpty() && !watcher.ended;
        if (!checksLag) {
            return;
        }
        long left = queuedAt + LAG_NANOS_MAX - core.loop.now();
        // A view that has not taken an event up to its target is behind already, and another read would tell nothing.
        if (left <= 0 && events.getFirst().getKv().getModRevision() > target) {
            doubt();
            confirm();
        }
        core.loop.after(left > 0 ? left : RETRY_NANOS, this::checkLag);
    }

    /** Reads the revision that the view must reach. */
    private void confirm() {
        long seen = watcher.seen;
        Call<RangeResponse> read =
                core.calls.call(Method.RANGE, watcher.probe(), RangeResponse.parser(), Calls.INTERNAL_TIMEOUT_NANOS);
        probe = read;
        read.whenComplete((found, error) -> {
            if (probe != read || watcher.ended) {
                return;
            }
            if (error != null) {
                core.loop.after(RETRY_NANOS, () -> {
                    if (probe == read && !watcher.ended) {
                        confirm();
                    }
                });
            } else if (found.getHeader().getRevision() < seen) {
                core.watches.remove(watcher);
                fail(new RefusedException(Errors.FAILED_PRECONDITION, "the cluster's revision has gone back"));
            } else {
                aimAt(found.getHeader().getRevision());
                core.watches.requestProgress();
            }
        });
    }
}
