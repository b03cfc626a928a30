package io.kvorum;

import com.google.protobuf.ByteString;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * The application's wait for a lock. It notices when the wait is abandoned, which a plain future cannot.
 *
 * <p>The future and the stages derived from it form a tree. A stage is given up when a {@code get} on it times out or
 * is interrupted, or when it is cancelled. While no stage is wanted, the lock is held back, and after one TTL of that
 * the future fails and the lock is released. So a lock that reached the application is never taken from it.
 *
 * <p>A program that retries with new futures would always be behind its own given-up entries. So a new wait displaces
 * them from its queue. Their futures may be between two polls: they stay pending, and queue again when the application
 * returns to them. After that they yield only to the thread that started them, so others cannot starve them.
 */
final class Wait<R> {
    final Stage<R> future = new Stage<>();

    private final Loop loop;
    private final long ttlNanos;
    private final Waits waits;
    private final ByteString queue;
    private final Consumer<Wait<R>> enqueue;
    private final Thread starter = Thread.currentThread();
    /** Null before the wait has joined the queue, and while it is displaced. */
    private QueueEntry entry;
    private boolean wasDisplaced;
    private long wantedAt;
    /** What happens when the application returns: the delivery of the lock, or joining the queue again. */
    private Runnable heldBack;
    /** Whether the future is about to complete, with the lock or as abandoned. */
    private boolean decided;
    private boolean closed;

    /** {@code enqueue} starts an entry that completes the future, and passes it to {@link #use}. */
    Wait(Contender contender, Consumer<Wait<R>> enqueue) {
        this.enqueue = enqueue;
        loop = contender.core().loop;
        waits = contender.core().waits;
        queue = contender.queue().key();
        ttlNanos = Arguments.nanos("ttl", Duration.ofSeconds(contender.ttlSeconds()));
        wantedAt = loop.now();
    }

    CompletableFuture<R> start() {
        enqueue.accept(this);
        return future;
    }

    /** The entry is about to join the queue. On the I/O thread. */
    synchronized void use(QueueEntry joining) {
        entry = joining;
        if (!wasDisplaced) {
            waits.makeRoom(queue, this);
            future.whenDone(() -> loop.execute(() -> waits.remove(queue, this)));
            supervise();
        }
        if (!future.isSettled()) {
            waits.add(queue, this);
        }
        joining.ended.thenRun(() -> {
            if (entry == joining) {
                close();
            }
        });
    }

    /** Leaves the queue if the wait is given up, and returns whether it did. On the I/O thread. */
    synchronized boolean yieldTo(Wait<?> newer) {
        if (decided || closed || future.isSettled() || future.isWanted() || wasDisplaced && newer.starter != starter) {
            return false;
        }
        QueueEntry leaving = entry;
        entry = null;
        wasDisplaced = true;
        heldBack = this::rejoin;
        leaving.leave();
        return true;
    }

    private void rejoin() {
        if (!future.isSettled()) {
            try {
                enqueue.accept(this);
            } catch (IllegalStateException clientClosed) {
                future.completeExceptionally(Errors.closed());
            }
        }
    }

    /** Checks the wait until it has ended, on the I/O thread. */
    private synchronized void supervise() {
        if (!decided && !future.isSettled()) {
            if (future.isWanted()) {
                wantedAt = loop.now();
                passOn();
            } else if (loop.now() - wantedAt >= ttlNanos) {
                decided = true;
                loop.callbacks.addResult(future, () -> future.completeExceptionally(abandonment()));
                if (entry != null) {
                    entry.leave();
                }
                return;
            }
            loop.after(Math.min(ttlNanos / 4, Loop.SECOND), this::supervise);
        }
    }

    private static KvorumException abandonment() {
        return new UnavailableException(Errors.CANCELLED, "the wait was abandoned: nobody waited for one TTL");
    }

    /** The lock or the client is gone, so nothing is held back any more. On the I/O thread. */
    synchronized void close() {
        closed = true;
        passOn();
    }

    private synchronized void passOn() {
        Runnable delivery = takeHeldBack();
        if (delivery != null) {
            loop.callbacks.addResult(future, delivery);
        }
    }

    private synchronized Runnable takeHeldBack() {
        Runnable delivery = heldBack;
        heldBack = null;
        return delivery;
    }

    /** The future, or a stage derived from it. The monitor of the wait guards its fields. */
    final class Stage<T> extends Result<T> {
        private final List<Stage<?>> derived = new ArrayList<>();
        /** Dependents that do not pass the lock to the application: timeouts and the client's own. */
        private int bystanders;
        private int waiters;
        private boolean givenUp;
        /** Whether the stage's action takes the lock for good, so that nobody needs to wait for the stage. */
        private boolean consumes;

        private Stage() { }

        private Stage(Stage<?> source) {
            super(source);
        }

        private boolean isSettled() {
            return super.isDone();
        }

        private boolean isWanted() {
            if (isSettled()) {
                return false;
            }
            // Other futures, as from allOf, depend on this one without being derived from it.
            return consumes || waiters > 0 || getNumberOfDependents() > derived.size() + bystanders
                    || (derived.isEmpty() ? !givenUp : derived.stream().anyMatch(Stage::isWanted));
        }

        @Override
        <V> void deliver(V value, Function<V, T> convert, Consumer<V> discard) {
            boolean late;
            synchronized (Wait.this) {
                if (value != null && value != entry) {
                    return; // The entry was displaced, and has left.
                }
                late = decided;
                if (!late && !closed && !isSettled() && !isWanted()) {
                    heldBack = () -> deliver(value, convert, discard);
                    return;
                }
                decided = true;
            }
            if (late) {
                discard.accept(value);
            } else {
                super.deliver(value, convert, discard);
            }
        }

        @Override
        void whenDone(Runnable action) {
            asBystander(() -> super.whenDone(() -> {
                action.run();
                loop.execute(Wait.this::passOn); // A lock that was held back is discarded.
            }));
        }

        private void asBystander(Runnable addDependent) {
            synchronized (Wait.this) {
                int before = derived.size();
                addDependent.run();
                bystanders += derived.size() - before;
                derived.subList(before, derived.size()).clear();
            }
        }

        @Override
        public <U> CompletableFuture<U> newIncompleteFuture() {
            Stage<U> stage = new Stage<>(this);
            synchronized (Wait.this) {
                if (!decided) {
                    derived.add(stage);
                }
                if (heldBack != null) {
                    loop.execute(Wait.this::passOn);
                }
            }
            return stage;
        }

        private CompletableFuture<Void> consuming(CompletableFuture<Void> stage) {
            synchronized (Wait.this) {
                derived.stream().filter(each -> each == stage).forEach(each -> each.consumes = true);
            }
            return stage;
        }

        /** A thread begins to wait or to look. It gets a lock that was held back. */
        private void enter() {
            synchronized (Wait.this) {
                waiters++;
            }
            Runnable delivery = takeHeldBack();
            if (delivery != null) {
                delivery.run();
            }
        }

        /** Returns whether the future was decided while the thread counted as waiting for it. */
        private boolean leave(boolean givesUp) {
            synchronized (Wait.this) {
                waiters--;
                givenUp |= givesUp;
                wantedAt = loop.now();
                return decided && this == future;
            }
        }

        private T await(long nanos) throws InterruptedException, ExecutionException, TimeoutException {
            enter();
            try {
                T value = super.get(nanos, TimeUnit.NANOSECONDS);
                leave(false);
                return value;
            } catch (InterruptedException | TimeoutException e) {
                if (!leave(true)) {
                    throw e;
                }
                // It is too late to hold the lock back, so this thread must take it.
                handle((value, error) -> null).join();
                if (e instanceof InterruptedException) {
                    Thread.currentThread().interrupt();
                }
                return super.get();
            }
        }

        @Override
        public T get(long timeout, TimeUnit unit) throws InterruptedException, ExecutionException, TimeoutException {
            return await(unit.toNanos(timeout));
        }

        @Override
        public T get() throws InterruptedException, ExecutionException {
            try {
                return await(Arguments.FOREVER_NANOS);
            } catch (TimeoutException e) {
                throw new ExecutionException(e);
            }
        }

        @Override
        public T join() {
            enter();
            return super.join();
        }

        @Override
        public boolean isDone() {
            enter();
            leave(false);
            return super.isDone();
        }

        @Override
        public T getNow(T absent) {
            return isDone() ? super.getNow(absent) : absent;
        }

        @Override
        public CompletableFuture<T> orTimeout(long timeout, TimeUnit unit) {
            return onTimeout(() -> completeExceptionally(new TimeoutException()), timeout, unit);
        }

        @Override
        public CompletableFuture<T> completeOnTimeout(T value, long timeout, TimeUnit unit) {
            return onTimeout(() -> complete(value), timeout, unit);
        }

        /** The inherited timeouts call {@code isDone}, which would count as interest in the lock. */
        private CompletableFuture<T> onTimeout(Runnable action, long timeout, TimeUnit unit) {
            CompletableFuture<Void> timer = new CompletableFuture<Void>().completeOnTimeout(null, timeout, unit);
            timer.thenRun(action);
            asBystander(() -> whenComplete((value, error) -> timer.cancel(false)));
            return this;
        }

        @Override
        public CompletableFuture<Void> thenAccept(Consumer<? super T> action) {
            return consuming(super.thenAccept(action));
        }

        @Override
        public CompletableFuture<Void> thenAcceptAsync(Consumer<? super T> action) {
            return consuming(super.thenAcceptAsync(action));
        }

        @Override
        public CompletableFuture<Void> thenAcceptAsync(Consumer<? super T> action, Executor executor) {
            return consuming(super.thenAcceptAsync(action, executor));
        }
    }
}
