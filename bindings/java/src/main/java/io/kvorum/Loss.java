package io.kvorum;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * Tells the application of a lost lease or lock. Each future has its own task, so one callback delays no other.
 *
 * <p>A future must be kept until it completes, because {@code anyOf} can depend on it unnoticed. So that polling needs
 * no memory, a thread gets the future again that it has only polled.
 */
final class Loss {
    private final Loop loop;
    private final List<Notice> pending = new ArrayList<>();
    private final Map<Thread, Notice> lastPolled = new WeakHashMap<>();
    private int sweepAt;
    private boolean happened;

    Loss(Loop loop) {
        this.loop = loop;
    }

    /** On the I/O thread. */
    synchronized void report() {
        happened = true;
        pending.forEach(loop.callbacks::addLoss);
        pending.clear();
    }

    synchronized CompletableFuture<Void> future() {
        Notice notice = lastPolled.remove(Thread.currentThread());
        if (happened) {
            notice = new Notice();
            notice.complete(null);
        } else if (notice == null || notice.isSettled() || notice.getNumberOfDependents() > 0) {
            if (pending.size() >= sweepAt) {
                pending.removeIf(Notice::isSettled); // The application has cancelled them, or they have timed out.
                sweepAt = 2 * pending.size();
            }
            notice = new Notice();
            pending.add(notice);
        }
        return notice;
    }

    /** The number of futures that are kept. */
    synchronized int size() {
        return pending.size();
    }

    private synchronized void polled(Notice notice) {
        lastPolled.put(Thread.currentThread(), notice);
    }

    private final class Notice extends Result<Void> {
        private boolean isSettled() {
            return super.isDone();
        }

        @Override
        public boolean isDone() {
            polled(this);
            return super.isDone();
        }

        @Override
        public Void getNow(Void absent) {
            polled(this);
            return super.getNow(absent);
        }

        @Override
        public Void get(long timeout, TimeUnit unit) throws InterruptedException, ExecutionException, TimeoutException {
            polled(this);
            return super.get(timeout, unit);
        }
    }
}
