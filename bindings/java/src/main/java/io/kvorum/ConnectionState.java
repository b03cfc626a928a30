package io.kvorum;

import java.lang.System.Logger.Level;
import java.util.ArrayDeque;
import java.util.Locale;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;

/**
 * Tells the log and the application's listeners when a client loses or regains its connection.
 *
 * <p>The I/O thread only counts a change. The log and each listener run on callback threads, so one that blocks delays
 * nothing else. States alternate, so a slow listener's backlog is just a number.
 */
final class ConnectionState {
    private final Loop loop;
    private final Set<Subscription> subscriptions = ConcurrentHashMap.newKeySet();
    /** The lines to be logged. The first one stays here while it is being logged. */
    private final Queue<String> lines = new ArrayDeque<>();
    /** The number of changes so far. It is odd while the client is connected. */
    private volatile long changes;
    private volatile boolean closed;
    /** When the present outage was reported, or -1. */
    private long lostAt = -1;
    private String member;

    /** A listener, and how many changes it has been told. It begins with the latest or the next change to connected. */
    private final class Subscription {
        private final Consumer<Boolean> listener;
        private long told = changes / 2 * 2;
        private boolean telling;

        Subscription(Consumer<Boolean> listener) {
            this.listener = listener;
        }

        synchronized void wake() {
            if (!telling) {
                telling = true;
                loop.callbacks.addListener(this::tell);
            }
        }

        private synchronized boolean advance() {
            telling = told < changes && !closed && subscriptions.contains(this);
            if (telling) {
                told++;
            }
            return telling;
        }

        private void tell() {
            while (advance()) {
                Task.guarded(() -> listener.accept(told % 2 == 1));
            }
        }
    }

    ConnectionState(Loop loop) {
        this.loop = loop;
    }

    /** Any thread may call this. */
    boolean isConnected() {
        return !closed && changes % 2 == 1;
    }

    /** Adds a listener, from any thread. Returns what removes it. */
    Runnable listen(Consumer<Boolean> listener) {
        Subscription subscription = new Subscription(listener);
        subscriptions.add(subscription);
        if (closed || !loop.execute(subscription::wake)) {
            throw new IllegalStateException("the client is closed");
        }
        return () -> subscriptions.remove(subscription);
    }

    void gain(String connected) {
        member = connected;
        if (closed || isConnected()) {
            return;
        }
        if (lostAt >= 0) {
            double seconds = (double) (loop.now() - lostAt) / Loop.SECOND;
            log(String.format(Locale.ROOT, "connected to %s after %.1f s", member, seconds));
        }
        lostAt = -1;
        change();
    }

    /** Reports an outage, unless it has been reported. */
    void lose(String cause) {
        if (closed || lostAt >= 0) {
            return;
        }
        lostAt = loop.now();
        if (isConnected()) {
            log("lost the connection to " + member + ": " + cause);
            change();
        } else {
            log("cannot connect to the cluster: " + cause);
        }
    }

    void close() {
        closed = true;
    }

    private void change() {
        changes++;
        subscriptions.forEach(Subscription::wake);
    }

    private synchronized void log(String line) {
        lines.add(line);
        if (lines.size() == 1) {
            loop.callbacks.threads.execute(() -> logFrom(line));
        }
    }

    /** The end of an outage is a warning too, so that whoever sees its beginning sees its end. */
    private void logFrom(String first) {
        for (String line = first; line != null; line = nextLine()) {
            String text = line;
            Task.guarded(() -> Loop.LOG.log(Level.WARNING, text));
        }
    }

    private synchronized String nextLine() {
        lines.remove();
        return lines.peek();
    }
}
