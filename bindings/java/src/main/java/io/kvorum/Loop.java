package io.kvorum;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.System.Logger.Level;
import java.nio.channels.ClosedChannelException;
import java.nio.channels.Selector;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import org.zeromq.ZMQ;
import zmq.ZError;

/**
 * The I/O thread. It owns the sockets and all mutable state of a client, and never runs the application's code.
 * Other threads call only {@link #execute} and {@link #start}.
 *
 * <p>A turn runs the queued tasks and the due timers, sends what they produced as one batch for each connection, and
 * reads. Calls that arrive during a turn therefore share the next batch.
 */
final class Loop {
    static final System.Logger LOG = System.getLogger("io.kvorum");
    static final long MILLISECOND = 1_000_000;
    static final long SECOND = 1000 * MILLISECOND;

    final Callbacks callbacks;
    final ZMQ.Context context = ZMQ.context(1);
    final Selector selector;
    final List<Connection> connections = new ArrayList<>();
    final CompletableFuture<Void> stopped = new CompletableFuture<>();

    private final long origin = System.nanoTime();
    private final TreeSet<Timer> timers = new TreeSet<>();
    private List<Runnable> tasks = new ArrayList<>();
    private boolean accepting = true;
    private boolean running = true;
    private long timerCount;

    /** A task that runs at a time, unless it is cancelled. */
    final class Timer implements Comparable<Timer> {
        private final long number = timerCount++;
        private final long due;
        private final Runnable task;

        private Timer(long due, Runnable task) {
            this.due = due;
            this.task = task;
        }

        void cancel() {
            timers.remove(this);
        }

        @Override
        public int compareTo(Timer other) {
            return due != other.due ? Long.compare(due, other.due) : Long.compare(number, other.number);
        }
    }

    Loop(Executor executor) {
        callbacks = new Callbacks(executor);
        context.setNotificationExceptionHandler((thread, error) -> logFromJeroMq(error));
        try {
            selector = Selector.open();
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    /**
     * Logs an exception that a thread of JeroMQ has survived, instead of printing it. One is harmless: JeroMQ 0.6.0
     * signals a socket's last command after queuing it, and the closing socket may have taken it and be gone by then.
     */
    private static void logFromJeroMq(Throwable error) {
        boolean isHarmless = error instanceof ZError.IOException && error.getCause() instanceof ClosedChannelException;
        LOG.log(isHarmless ? Level.DEBUG : Level.WARNING, "an exception in JeroMQ", error);
    }

    static Thread daemon(Runnable task, String name) {
        Thread thread = new Thread(task, name);
        thread.setDaemon(true);
        return thread;
    }

    /** Starts the thread. It runs {@code send} in every turn, and {@code abort} at its end, whatever the cause. */
    void launch(Runnable send, Runnable abort) {
        daemon(() -> {
            try {
                while (running) {
                    turn(send);
                }
            } finally {
                finish(abort);
            }
        }, "kvorum-io").start();
    }

    void stop() {
        running = false;
    }

    /** Nanoseconds since the client was created. */
    long now() {
        return System.nanoTime() - origin;
    }

    Timer after(long nanos, Runnable task) {
        Timer timer = new Timer(now() + nanos, task);
        timers.add(timer);
        return timer;
    }

    /** Queues a task from any thread. Returns false if the loop has ended. */
    synchronized boolean execute(Runnable task) {
        if (accepting) {
            tasks.add(task);
            if (tasks.size() == 1) {
                selector.wakeup();
            }
        }
        return accepting;
    }

    /**
     * Starts an operation on the I/O thread, and returns a future for the application that a callback thread
     * completes. If the application completes it first (cancel, orTimeout), the operation is cancelled, and a result
     * that nobody will see goes to {@code discard}, on the I/O thread.
     */
    <T, R> CompletableFuture<R> start(Supplier<CompletableFuture<T>> operation, Function<T, R> convert,
            Consumer<T> discard) {
        return start(new Result<>(), operation, convert, discard);
    }

    <T, R> CompletableFuture<R> start(Result<R> outer, Supplier<CompletableFuture<T>> operation,
            Function<T, R> convert, Consumer<T> discard) {
        boolean accepted = execute(() -> {
            CompletableFuture<T> inner = operation.get();
            inner.whenComplete((value, error) -> callbacks.addResult(outer, () -> {
                if (error != null) {
                    outer.completeExceptionally(Errors.unwrap(error));
                } else {
                    outer.deliver(value, convert, unseen -> execute(() -> discard.accept(unseen)));
                }
            }));
            outer.whenDone(() -> {
                if (!inner.isDone()) {
                    execute(() -> inner.cancel(false));
                }
            });
        });
        if (!accepted) {
            throw new IllegalStateException("the client is closed");
        }
        return outer;
    }

    <T> CompletableFuture<T> start(Supplier<CompletableFuture<T>> operation) {
        return start(operation, value -> value, value -> { });
    }

    private void turn(Runnable send) {
        runTasks();
        long now = now();
        while (!timers.isEmpty() && timers.first().due <= now) {
            timers.pollFirst().task.run();
        }
        send.run();
        // A socket's channel signals only changes, so the last operation before the wait is a read that finds nothing.
        boolean busy = false;
        for (Connection connection : List.copyOf(connections)) {
            connection.flush();
            busy |= connection.read();
        }
        now = now();
        long wait = timers.isEmpty() ? 60 * SECOND : timers.first().due - now;
        if (callbacks.dispatch(now)) {
            wait = Math.min(wait, Callbacks.STALL_NANOS);
        }
        if (!busy && running && wait > 0) {
            select(wait);
        }
    }

    private void select(long nanos) {
        try {
            selector.select(key -> { }, (nanos + MILLISECOND - 1) / MILLISECOND);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    private void runTasks() {
        List<Runnable> due;
        synchronized (this) {
            due = tasks;
            tasks = new ArrayList<>();
        }
        due.forEach(Runnable::run);
    }

    private void finish(Runnable abort) {
        synchronized (this) {
            accepting = false;
        }
        try (selector) {
            abort.run();
            runTasks();
            List.copyOf(connections).forEach(Connection::close);
            callbacks.dispatch(now());
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        } finally {
            stopped.complete(null);
        }
        context.term();
        // Closing does not wait for this, because the callbacks may be blocked, or be the ones that close.
        while (callbacks.dispatch(now())) {
            LockSupport.parkNanos(Callbacks.STALL_NANOS);
        }
        callbacks.threads.shutdown();
    }
}
