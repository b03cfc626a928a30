package io.kvorum;

import io.kvorum.proto.Event;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.WatchCreateRequest;
import io.kvorum.proto.WatchRequest;
import io.kvorum.proto.WatchResponse;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** The position of one watch in the history, across its streams (docs/internals/protocol.md, "Resuming"). */
final class Watcher {
    /** Receives the results, on the I/O thread. */
    interface Sink {
        /** Returns false to suspend the watch until {@link Watches#resume}. */
        boolean deliver(List<Event> events, int bytes);

        void fail(KvorumException error);

        /** A member has created the watch, for the first time or again. */
        default void streamCreated() { }

        /** Everything up to the revision has been delivered. */
        default void progressed(long revision) { }

        /** The watch has no stream for now. */
        default void streamEnded() { }
    }

    final Sink sink;
    final CompletableFuture<Void> created = new CompletableFuture<>();
    /** The ID of the open stream, or 0. */
    long stream;
    String token;
    /** The connection that had its stream when the sink became full, or null. */
    Connection suspendedOn;
    int attempts;
    boolean ended;
    /** The highest revision that the cluster is known to have had. */
    long seen;

    private final WatchCreateRequest request;
    private final List<Event> fragments = new ArrayList<>();
    private int fragmentBytes;
    private boolean createdOnStream;
    /** The first revision that has not been delivered, or 0 until a node has said where the watch starts. */
    private long next;

    Watcher(WatchCreateRequest request, Sink sink) {
        this.request = request;
        this.sink = sink;
        next = request.getStartRevision();
    }

    /** The request that starts or resumes the watch on a new stream. */
    WatchRequest restart() {
        createdOnStream = false;
        fragments.clear();
        fragmentBytes = 0;
        return WatchRequest.newBuilder().setCreateRequest(
                request.toBuilder().setStartRevision(next).setFragment(true).clearWatchId().clearBroadcast()).build();
    }

    /** Records that the watch's stream, if it had one, is closed or lost. */
    void loseStream() {
        stream = 0;
        sink.streamEnded();
    }

    boolean isCreatedOnStream() {
        return createdOnStream;
    }

    /** A linearizable read that the watch's user may make, for its revision. */
    RangeRequest probe() {
        return Keys.of(request.getKey().isEmpty() ? Keys.ZERO : request.getKey()).rangeRequest().setCountOnly(true)
                .build();
    }

    /** Handles a response that does not cancel the watch. Returns false if the sink is full. */
    boolean receive(WatchResponse response, int bytes) {
        seen = Math.max(seen, response.getHeader().getRevision());
        if (response.getCreated()) {
            next = next == 0 ? response.getHeader().getRevision() + 1 : next;
            attempts = 0;
            createdOnStream = true;
            sink.streamCreated();
            created.complete(null);
            return true;
        }
        if (response.getEventsCount() == 0) {
            // Progress from before the creation is that of an empty stream, and would skip the history.
            if (createdOnStream && fragments.isEmpty()) {
                next = Math.max(next, response.getHeader().getRevision() + 1);
                sink.progressed(next - 1);
            }
            return true;
        }
        fragments.addAll(response.getEventsList());
        fragmentBytes += bytes;
        if (response.getFragment()) {
            return true;
        }
        List<Event> events = List.copyOf(fragments);
        int total = fragmentBytes;
        fragments.clear();
        fragmentBytes = 0;
        next = events.get(events.size() - 1).getKv().getModRevision() + 1;
        seen = Math.max(seen, next - 1);
        return sink.deliver(events, total);
    }
}
