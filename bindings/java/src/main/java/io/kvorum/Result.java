package io.kvorum;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;
import java.util.function.Function;

/** A future that the application gets, or a stage derived from one. It tells {@link Callbacks} who waits for it. */
class Result<T> extends CompletableFuture<T> {
    /** 0 if no thread has waited for it, 1 for a thread of the application, or one more than a callback's depth. */
    volatile int awaitedDepth;

    private final Result<?> root;
    /** The callback that made the call, and the one before it that still ran. They may wait for it in any way. */
    private Task origin;
    private Task outerOrigin;

    /** The future of a call that this thread makes. */
    Result() {
        root = this;
        origin = Task.current();
        Result<?> cause = origin == null ? null : origin.result;
        if (cause != null) {
            // Whoever waits for the cause may also wait for this call, as with thenCompose.
            outerOrigin = depthOf(cause.origin) > 0 ? cause.origin : cause.outerOrigin;
            awaitedDepth = cause.awaitedDepth;
        }
    }

    Result(Result<?> source) {
        root = source.root;
    }

    private static int depthOf(Task task) {
        return task == null ? 0 : task.depth;
    }

    /** The depth at which the completion cannot be queued behind a thread that waits for it. 0 if none can. */
    int neededDepth() {
        int running = Math.max(depthOf(origin), depthOf(outerOrigin));
        return Math.max(awaitedDepth, running == 0 ? 0 : running + 1);
    }

    /** Completes with the converted value. If the application does not get it, {@code discard} does. */
    <V> void deliver(V value, Function<V, T> convert, Consumer<V> discard) {
        boolean received = false;
        try {
            received = complete(convert.apply(value));
        } catch (RuntimeException e) {
            completeExceptionally(e);
        }
        if (!received) {
            discard.accept(value);
        }
    }

    /** Runs the action when this future is done, for the client's own purposes. */
    void whenDone(Runnable action) {
        whenComplete((value, error) -> action.run());
    }

    private void awaited() {
        int depth = depthOf(Task.current()) + 1;
        if (depth > root.awaitedDepth) {
            synchronized (root) {
                root.awaitedDepth = Math.max(depth, root.awaitedDepth);
            }
        }
    }

    @Override
    public <U> CompletableFuture<U> newIncompleteFuture() {
        return new Result<>(this);
    }

    @Override
    public T join() {
        awaited();
        return super.join();
    }

    @Override
    public T get() throws InterruptedException, ExecutionException {
        awaited();
        return super.get();
    }

    @Override
    public T get(long timeout, TimeUnit unit) throws InterruptedException, ExecutionException, TimeoutException {
        awaited();
        return super.get(timeout, unit);
    }
}
