package io.kvorum;

import java.lang.System.Logger.Level;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/**
 * Runs the application's code, away from the I/O thread, which calls all methods here.
 *
 * <p>Results, listeners and losses each have a lane, so that one kind cannot hold up another. One worker normally runs
 * all tasks of a lane, which saves a thread switch for each. If no task starts for 2 ms while some wait, the workers
 * are presumed blocked and their number doubles, up to the lane's limit.
 *
 * <p>The workers of a full lane may all wait for results that are queued behind them. So a result that a thread may be
 * waiting for moves to a lane that is deeper than that thread's. The deepest lane and that of losses must never stop:
 * beyond their limit they gain one worker for each 10 ms without progress.
 *
 * <p>Workers also pass tasks to the application's executor, because it may block or run them directly.
 */
final class Callbacks {
    static final long STALL_NANOS = 2 * Loop.MILLISECOND;
    static final int WORKERS_MAX = 64;
    static final int SPARE_WORKERS_MAX = 16;
    private static final int NESTED_LANES = 6;
    private static final long OVERFLOW_NANOS = 10 * Loop.MILLISECOND;
    /** The pause between two searches grows by this for each task, so they take little of the I/O thread's time. */
    private static final long SEARCH_NANOS_PER_TASK = 500;
    private static final long DROPPED_NANOS = 60 * Loop.SECOND;

    final ExecutorService threads = Executors.newCachedThreadPool(task -> Loop.daemon(task, "kvorum-callback"));
    private final Executor executor;
    private final List<Lane> lanes = new ArrayList<>();
    private final Lane results = new Lane(1, WORKERS_MAX, false);
    private final Lane listeners = new Lane(1, WORKERS_MAX, false);
    private final Lane losses = new Lane(1, SPARE_WORKERS_MAX, true);
    private final List<Lane> nested = new ArrayList<>();
    private final List<Task> offered = new ArrayList<>();
    private long nextReclaim;
    private volatile boolean warned;

    /** {@code executor} is the application's, or null. */
    Callbacks(Executor executor) {
        this.executor = executor;
        for (int depth = 1; depth <= NESTED_LANES; depth++) {
            nested.add(new Lane(depth, SPARE_WORKERS_MAX, depth == NESTED_LANES));
        }
    }

    /** Queues the completion of a future. The I/O thread calls {@link #dispatch} later in its turn. */
    void addResult(Result<?> result, Runnable completion) {
        results.add(offer(new Task(result, completion)));
    }

    void addListener(Runnable call) {
        listeners.add(offer(new Task(null, call)));
    }

    /** A loss is never left to the application's executor, which may be busy. */
    void addLoss(Result<Void> lost) {
        losses.add(new Task(lost, () -> lost.complete(null)));
    }

    private Task offer(Task task) {
        if (executor != null) {
            task.offered = true;
            task.offeredAt = System.nanoTime();
            offered.add(task);
        }
        return task;
    }

    /** Starts workers as needed. Returns whether tasks wait, in which case it must be called again soon. */
    boolean dispatch(long now) {
        if (!offered.isEmpty() && now >= nextReclaim) {
            offered.removeIf(task -> task.isTaken() || reclaim(task));
            nextReclaim = now + STALL_NANOS + SEARCH_NANOS_PER_TASK * offered.size();
        }
        boolean waiting = !offered.isEmpty();
        for (Lane lane : lanes) {
            waiting |= lane.dispatch(now);
        }
        return waiting;
    }

    /** Takes a task back from an executor that has probably dropped it, or that waits for it on its own thread. */
    private boolean reclaim(Task task) {
        Result<?> result = task.result;
        int awaited = result == null ? 0 : result.awaitedDepth;
        long patience = awaited == 0 ? DROPPED_NANOS : awaited == 1 ? Loop.SECOND : OVERFLOW_NANOS;
        if (System.nanoTime() - task.offeredAt < patience
                && !(executor instanceof ExecutorService service && service.isShutdown())) {
            return false;
        }
        task.offered = false;
        (result == null ? listeners : results).add(task);
        return true;
    }

    private void run(Task task, int depth) {
        if (task.isTaken()) {
            return;
        }
        Throwable rejection = null;
        if (task.offered) {
            try {
                executor.execute(() -> task.run(depth));
                return;
            } catch (Throwable e) {
                rejection = e;
            }
        }
        if (task.offeredAt != 0 && !warned) {
            warned = true;
            Loop.LOG.log(Level.WARNING, "the executor did not run a callback, so the client's threads do", rejection);
        }
        task.run(depth);
    }

    /** A queue of tasks and its workers. */
    private final class Lane {
        private final int depth;
        private final int limit;
        private final boolean overflows;
        private final Queue<Task> tasks = new ArrayDeque<>();
        private int workers;
        /** Whether tasks may be queued. This field and the later ones belong to the I/O thread. */
        private boolean active;
        private Task first;
        private long firstSince;
        private long nextSearch;

        Lane(int depth, int limit, boolean overflows) {
            this.depth = depth;
            this.limit = limit;
            this.overflows = overflows;
            lanes.add(this);
        }

        synchronized void add(Task task) {
            tasks.add(task);
            active = true;
        }

        boolean dispatch(long now) {
            if (active) {
                for (int i = hire(now); i > 0; i--) {
                    threads.execute(this::work);
                }
            }
            return active;
        }

        /** Returns how many workers to start. */
        private synchronized int hire(long now) {
            if (tasks.peek() != first) {
                first = tasks.peek();
                firstSince = now;
            }
            active = first != null;
            int more = 0;
            if (active && workers < limit) {
                boolean stalled = workers == 0 || now - firstSince >= STALL_NANOS;
                more = stalled ? Math.min(Math.min(Math.max(1, workers), limit - workers), tasks.size()) : 0;
            } else if (active) {
                if (now >= nextSearch) {
                    tasks.removeIf(this::moveDeeper);
                    nextSearch = now + STALL_NANOS + SEARCH_NANOS_PER_TASK * tasks.size();
                }
                more = overflows && now - firstSince >= OVERFLOW_NANOS ? 1 : 0;
            }
            if (more > 0) {
                workers += more;
                firstSince = now;
            }
            return more;
        }

        private boolean moveDeeper(Task task) {
            Result<?> result = task.result;
            int needed = result == null ? 0 : Math.min(result.neededDepth(), NESTED_LANES);
            if (needed <= nested.indexOf(this) + 1) {
                return false;
            }
            nested.get(needed - 1).add(task);
            return true;
        }

        private synchronized Task next() {
            Task task = tasks.poll();
            if (task == null) {
                workers--;
            }
            return task;
        }

        private void work() {
            for (Task task = next(); task != null; task = next()) {
                run(task, depth);
                Thread.interrupted(); // One callback's interrupt is not the next one's.
            }
        }
    }
}
