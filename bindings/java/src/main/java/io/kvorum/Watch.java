package io.kvorum;

import io.kvorum.proto.Event;
import io.kvorum.proto.WatchCreateRequest;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;

/**
 * A running watch. It resumes at another member after a failure, and misses and repeats no event.
 *
 * <p>If about 8 MiB of events wait for the listener, the watch stops reading and later continues from the history.
 */
public final class Watch implements AutoCloseable {
    static final long QUEUED_BYTES_MAX = 8 << 20;
    private static final int CALLS_PER_TASK = 64;
    private static final int EVENT_OVERHEAD_BYTES = 200;

    private final Core core;
    private final WatchListener listener;
    private final Watcher watcher;
    private final Queue<Delivery> queue = new ArrayDeque<>();
    private long queuedBytes;
    private boolean draining;
    private boolean suspended;
    private volatile boolean closed;

    private record Delivery(Runnable call, long bytes) { }

    private Watch(Core core, WatchCreateRequest request, Namespace namespace, WatchListener listener) {
        this.core = core;
        this.listener = listener;
        watcher = new Watcher(request, new Watcher.Sink() {
            @Override
            public boolean deliver(List<Event> events, int bytes) {
                return enqueue(() -> listener.onEvents(namespace.strip(events)), weigh(events, bytes));
            }

            @Override
            public void fail(KvorumException error) {
                failed(error);
            }
        });
    }

    /** Starts a watch, on the I/O thread. The listener first gets {@code initial}, unless that is empty. */
    static CompletableFuture<Watch> start(Core core, WatchCreateRequest request, List<Event> initial,
            Namespace namespace, WatchListener listener, long timeoutNanos) {
        Watch watch = new Watch(core, request, namespace, listener);
        CompletableFuture<Watch> started = watch.watcher.created.thenApply(nothing -> {
            if (!initial.isEmpty()) {
                watch.watcher.sink.deliver(initial, 0);
            }
            return watch;
        });
        started.whenComplete((same, error) -> {
            if (started.isCancelled()) {
                watch.close();
            }
        });
        core.watches.add(watch.watcher, timeoutNanos);
        return started;
    }

    /** The memory that events take, if their message has this size. */
    static long weigh(List<Event> events, int bytes) {
        return bytes + (long) EVENT_OVERHEAD_BYTES * events.size();
    }

    private void failed(KvorumException error) {
        if (core.calls.isClosed() && core.isClosing()) {
            closed = true;
        } else if (!watcher.created.isCompletedExceptionally()) {
            enqueue(() -> listener.onError(error), 0);
        }
    }

    private synchronized boolean enqueue(Runnable call, long bytes) {
        queue.add(new Delivery(call, bytes));
        queuedBytes += bytes;
        suspended |= queuedBytes >= QUEUED_BYTES_MAX;
        if (!draining) {
            draining = true;
            core.loop.callbacks.addListener(this::drain);
        }
        return !suspended;
    }

    private synchronized Delivery dequeue() {
        Delivery next = queue.poll();
        draining = next != null;
        queuedBytes -= draining ? next.bytes() : 0;
        if (suspended && queuedBytes < QUEUED_BYTES_MAX / 2) {
            suspended = false;
            core.loop.execute(() -> core.watches.resume(watcher));
        }
        return next;
    }

    /** A busy watch gives up its thread now and then, because other watches may wait for one. */
    private void drain() {
        int calls = 0;
        for (Delivery next = dequeue(); next != null; next = dequeue()) {
            if (!closed) {
                Task.guarded(next.call());
            }
            if (++calls == CALLS_PER_TASK && core.loop.execute(() -> core.loop.callbacks.addListener(this::drain))) {
                return;
            }
        }
    }

    /** Ends the watch. It does not wait for a call of the listener that has begun, so the listener may call it. */
    @Override
    public void close() {
        closed = true;
        core.loop.execute(() -> core.watches.remove(watcher));
    }
}
