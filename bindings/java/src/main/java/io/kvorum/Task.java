package io.kvorum;

import java.lang.System.Logger.Level;
import java.util.concurrent.atomic.AtomicReference;

/** A piece of the application's code. It runs once, on the first thread that takes it. */
final class Task {
    private static final ThreadLocal<Task> CURRENT = new ThreadLocal<>();

    /** The future that the task completes. Null for a listener, and once the task has run. */
    volatile Result<?> result;
    /** While the task runs, its level of nesting from 1 on (see {@link Callbacks}). Otherwise 0. */
    volatile int depth;
    /** Whether the task is to be passed to the application's executor, and when that was decided. */
    volatile boolean offered;
    long offeredAt;

    private final AtomicReference<Runnable> body;

    Task(Result<?> result, Runnable body) {
        this.result = result;
        this.body = new AtomicReference<>(body);
    }

    /** The task that this thread runs, or null. */
    static Task current() {
        return CURRENT.get();
    }

    boolean isTaken() {
        return body.get() == null;
    }

    void run(int level) {
        Runnable taken = body.getAndSet(null);
        if (taken == null) {
            return;
        }
        Task outer = CURRENT.get();
        CURRENT.set(this);
        depth = level;
        try {
            guarded(taken);
        } finally {
            depth = 0;
            result = null;
            CURRENT.set(outer);
        }
    }

    /** Logs whatever the code throws. Other JVM languages can throw checked exceptions anywhere. */
    static void guarded(Runnable code) {
        try {
            code.run();
        } catch (Throwable e) {
            Loop.LOG.log(Level.ERROR, "a listener threw an exception", e);
        }
    }
}
