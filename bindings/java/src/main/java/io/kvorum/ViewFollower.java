package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.KeyValue;
import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.stream.Stream;

/**
 * Keeps a {@link View} up to date, on a virtual thread: it reads the keys, applies the events of a {@link ViewFeed},
 * and reads the keys again whenever that watch fails. So a large change delays neither the I/O thread nor, through the
 * application's executor, a view without listeners.
 */
final class ViewFollower {
    final View view;
    private final Client client;
    private final Core core;
    private final ByteString prefix;
    private final Thread thread = Thread.ofVirtual().name("kvorum-view").unstarted(this::run);
    /** Completes on the I/O thread. */
    private final CompletableFuture<View> started = new CompletableFuture<>();
    /** The latest watch, and the one that continues the state which the view shows. They differ during a load. */
    private ViewFeed feed;
    private volatile ViewFeed shownFeed;

    ViewFollower(Client client, ByteString prefix) {
        this.client = client;
        this.prefix = Objects.requireNonNull(prefix, "prefix");
        core = client.core;
        view = new View(core, this);
    }

    /** Starts the thread, and completes when the view has its keys and its watch. */
    CompletableFuture<View> start() {
        return core.loop.start(() -> {
            if (core.calls.isClosed()) {
                return CompletableFuture.<View>failedFuture(Errors.closed());
            }
            core.views.add(this);
            started.exceptionally(error -> {
                view.close();
                return null;
            });
            thread.start();
            return started;
        }, same -> same, View::close);
    }

    /** Ends the thread, which ends the watch. From any thread. */
    void stop() {
        thread.interrupt();
    }

    /** The I/O thread ends, because the client is closed or that thread has failed. */
    void abort() {
        if (core.isClosing()) {
            view.close();
        }
        ended(Errors.closed());
        stop();
    }

    boolean isCurrent() {
        return shownFeed.isCurrent();
    }

    private void run() {
        try {
            view.show(load(client, true));
            shownFeed = feed;
            view.announce(Map.of());
            core.loop.execute(() -> started.complete(view));
            while (true) {
                follow();
                ViewState.Step step = view.state().replaceWith(reload());
                view.show(step.state());
                shownFeed = feed;
                view.announce(step.changes());
            }
        } catch (Throwable error) {
            if (feed != null) {
                feed.stop();
            }
            core.loop.execute(() -> ended(error));
        }
    }

    private void ended(Throwable error) {
        core.views.remove(this);
        if (!started.completeExceptionally(error)) {
            view.fail(error);
        }
    }

    /** Applies the watch's events until it fails. */
    private void follow() throws InterruptedException {
        try {
            while (true) {
                ViewFeed.Batch batch = feed.take();
                ViewState.Step step = view.state().apply(client.namespace.strip(batch.events()), batch.revision());
                view.show(step.state());
                feed.applied(batch);
                view.announce(step.changes());
            }
        } catch (KvorumException error) {
            // The watch has waited for a refused key already. If another cause persists, the reload meets it too.
            if (Errors.isRefusedKey(error)) {
                throw error;
            }
        }
    }

    /** Loads the keys as soon as the cluster responds. A refused key gets as much time as a watch gives it. */
    private ViewState reload() throws InterruptedException {
        Client patient =
                client.withTimeout(Duration.ofNanos(Math.max(client.timeoutNanos, Calls.INTERNAL_TIMEOUT_NANOS)));
        Refusals refusals = new Refusals();
        while (true) {
            try {
                return load(patient, false);
            } catch (KvorumException error) {
                if (Errors.isRefusedKey(error)) {
                    refusals.add(core.loop.now());
                } else {
                    refusals.clear();
                }
                if (Errors.isRefusedKey(error) ? refusals.arePermanent() : error instanceof RefusedException) {
                    throw error;
                }
            }
            Thread.sleep(Duration.ofNanos(ViewFeed.RETRY_NANOS));
        }
    }

    /** Reads all keys at one revision, and starts the watch from there. */
    private ViewState load(Client reader, boolean isFirst) throws InterruptedException {
        Keys keys = Keys.prefix(prefix);
        while (true) {
            long revision = await(reader.range(Keys.of(keys.key()).rangeRequest().setCountOnly(true).build()))
                    .getHeader().getRevision();
            try (Stream<KeyValue> pairs = reader.stream(keys, revision)) {
                ViewState state = ViewState.of(prefix, pairs.iterator(), revision);
                feed = new ViewFeed(core, client.namespace.add(keys), revision, isFirst, view::wake);
                await(feed.start(reader.timeoutNanos));
                return state;
            } catch (RefusedException error) {
                // A compaction or a restore has removed the revision, and the next one will do.
                if (error.code() != Errors.OUT_OF_RANGE) {
                    throw error;
                }
            }
        }
    }

    private static <T> T await(CompletableFuture<T> future) throws InterruptedException {
        try {
            return future.get();
        } catch (ExecutionException e) {
            throw e.getCause() instanceof RuntimeException cause ? cause : new IllegalStateException(e.getCause());
        }
    }
}
