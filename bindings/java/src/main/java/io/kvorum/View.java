package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.KeyValue;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Predicate;

/**
 * A local copy of the keys under a prefix, which a watch keeps up to date. Its keys lack the prefix. Any thread may
 * read it, and reads never block.
 *
 * <p>It always shows the complete state at one revision. During an outage it keeps its last state, and
 * {@link #isCurrent} is false. After a compaction or a restore it reads all keys again. If the cluster refuses that,
 * every read and wait throws the {@link RefusedException}, until the view is closed. It is closed with its client.
 */
public final class View implements AutoCloseable {
    private final Core core;
    private final ViewFollower follower;
    private final List<ViewListener> listeners = new CopyOnWriteArrayList<>();
    /** Opens at the next change of anything that a predicate can read, and is then replaced. */
    private final AtomicReference<CountDownLatch> nextChange = new AtomicReference<>(new CountDownLatch(1));
    /** Ensures that the state does not change after {@link #close} has returned. */
    private final Object closing = new Object();
    private volatile ViewState state;
    /** The revision for which the listeners have returned. */
    private volatile long announced;
    private volatile RuntimeException failure;
    private volatile boolean closed;

    View(Core core, ViewFollower follower) {
        this.core = core;
        this.follower = follower;
    }

    /** The value of a key. Two calls can see different revisions; {@link #snapshot} has one. */
    public Optional<ByteString> get(ByteString key) {
        return meta(key).map(KeyValue::getValue);
    }

    public Optional<ByteString> get(String key) {
        return get(Arguments.utf8("key", key));
    }

    /** The pair of a key, with its revisions, version and lease. The pair's own key has the prefix. */
    public Optional<KeyValue> meta(ByteString key) {
        return Optional.ofNullable(state().keys().pair(key));
    }

    public Optional<KeyValue> meta(String key) {
        return meta(Arguments.utf8("key", key));
    }

    /** All keys and values of the present revision, in byte order. The map never changes, and is not a copy. */
    public Map<ByteString, ByteString> snapshot() {
        return Collections.unmodifiableMap(state().keys());
    }

    /** The revision whose state the view shows. It can go back after a restore. */
    public long revision() {
        return state().revision();
    }

    /**
     * Whether the view follows the cluster. It is false from the loss of the watch's connection or leader until the
     * view has caught up, if a listener has delayed a change for three seconds, and if the view is closed or has
     * failed. A silent member is noticed within three seconds.
     */
    public boolean isCurrent() {
        return !closed && failure == null && follower.isCurrent();
    }

    /** Adds a listener. It gets every change that a later read of the view does not show yet. */
    public void onChange(ViewListener listener) {
        listeners.add(Objects.requireNonNull(listener, "listener"));
    }

    /**
     * Waits until the view shows a revision, such as that of your own write, and its listeners have returned. So a
     * listener must not call it.
     *
     * @return false if the timeout has passed or the view is closed before that
     */
    public boolean await(long revision, Duration timeout) throws InterruptedException {
        return await(view -> announced >= revision, timeout);
    }

    /**
     * Waits until a condition holds. It is tested on this thread, after each change of the keys or of
     * {@link #isCurrent}.
     *
     * @return false if the timeout has passed or the view is closed before that
     */
    public boolean await(Predicate<View> condition, Duration timeout) throws InterruptedException {
        Objects.requireNonNull(condition, "condition");
        long nanos = Objects.requireNonNull(timeout, "timeout").isPositive() ? Arguments.nanos("timeout", timeout) : 0;
        long deadline = core.loop.now() + nanos;
        while (true) {
            CountDownLatch change = nextChange.get();
            requireWorking();
            if (condition.test(this)) {
                return true;
            }
            long left = deadline - core.loop.now();
            if (closed || left <= 0) {
                return false;
            }
            change.await(left, TimeUnit.NANOSECONDS);
        }
    }

    /**
     * Stops following changes. The view keeps its last state. It does not wait for a call of a listener that has
     * begun, so a listener may call it.
     */
    @Override
    public void close() {
        synchronized (closing) {
            closed = true;
        }
        follower.stop();
        wake();
    }

    private void requireWorking() {
        if (failure != null && !closed) {
            throw failure;
        }
    }

    ViewState state() {
        requireWorking();
        return state;
    }

    /** Replaces the state, unless the view is closed. */
    void show(ViewState next) {
        synchronized (closing) {
            if (!closed) {
                state = next;
            }
        }
    }

    /** Has the listeners called with the changes that led to the state, waits for them, and then ends the waits. */
    void announce(Map<ByteString, Optional<ByteString>> changes) throws InterruptedException {
        if (!changes.isEmpty() && !listeners.isEmpty()) {
            CountDownLatch returned = new CountDownLatch(1);
            core.loop.execute(() -> core.loop.callbacks.addListener(() -> {
                callListeners(Collections.unmodifiableMap(changes));
                returned.countDown();
            }));
            returned.await(); // If the loop has ended, it interrupts this thread.
        }
        announced = state.revision();
        wake();
    }

    private void callListeners(Map<ByteString, Optional<ByteString>> changes) {
        for (ViewListener listener : listeners) {
            if (!closed) {
                Task.guarded(() -> listener.onChange(changes));
            }
        }
    }

    /** Records why the view has stopped, unless it was closed. On the I/O thread. */
    void fail(Throwable error) {
        if (!closed && failure == null) {
            failure = error instanceof RuntimeException unchecked ? unchecked : new IllegalStateException(error);
            core.loop.callbacks.addListener(() -> Loop.LOG.log(Level.WARNING, "a view has failed", error));
            wake();
        }
    }

    /** Makes the waiting threads test their conditions. */
    void wake() {
        nextChange.getAndSet(new CountDownLatch(1)).countDown();
    }
}
