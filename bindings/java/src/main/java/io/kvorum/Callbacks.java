package io.kvorum;

import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * Runs the application's code, away from the I/O thread.
 *
 * <p>One worker normally runs all tasks, which saves a thread switch for each. If no task starts for 2 ms while some
 * wait, the workers are presumed blocked and their number doubles. So a task may wait for a later one.
 */
final class Callbacks {
    static final long STALL_NANOS = 2_000_000;

    final ExecutorService threads = Executors.newCachedThreadPool(task -> Loop.daemon(task, "kvorum-callback"));
    private final Queue<Runnable> tasks = new ConcurrentLinkedQueue<>();
    private final AtomicInteger workers = new AtomicInteger();
    private Runnable first;
    private long firstSince;

    /** Queues a task. The I/O thread calls {@link #dispatch} later in its turn. */
    void add(Runnable task) {
        tasks.add(task);
    }

    /** Starts workers as needed. Returns whether tasks wait, in which case it must be called again soon. */
    boolean dispatch(long now) {
        Runnable head = tasks.peek();
        if (head == null) {
            first = null;
            return false;
        }
        if (head != first) {
            first = head;
            firstSince = now;
        }
        int running = workers.get();
        if (running == 0 || now - firstSince >= STALL_NANOS) {
            firstSince = now;
            for (int i = Math.max(1, running); i > 0 && !tasks.isEmpty(); i--) {
                workers.incrementAndGet();
                threads.execute(this::work);
            }
        }
        return true;
    }

    private void work() {
        try {
            for (Runnable task = tasks.poll(); task != null; task = tasks.poll()) {
                task.run();
            }
        } finally {
            workers.decrementAndGet();
        }
    }
}
