package io.kvorum;

import io.kvorum.proto.WatchProgressRequest;
import io.kvorum.proto.WatchRequest;
import io.kvorum.proto.WatchResponse;
import io.kvorum.proto.WatchStreamOptions;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;

/**
 * The connection to a watch port, with one stream for each watch.
 *
 * <p>It is made to the member that serves the calls, whose Hello has the address. When it ends, or the member has no
 * leader, the calls leave that member too, and the watches resume at the next one.
 */
final class Watches implements Connection.Handler {
    private static final int METHOD = Method.WATCH.number;
    private static final byte[] OPTIONS =
            WatchStreamOptions.newBuilder().setRequireLeader(true).setChunks(true).build().toByteArray();
    private static final byte[] PROGRESS = WatchRequest.newBuilder()
            .setProgressRequest(WatchProgressRequest.getDefaultInstance()).build().toByteArray();

    private final Loop loop;
    private final Calls calls;
    private final CurveKeys curve;
    private final Set<Watcher> all = new LinkedHashSet<>();
    private final Set<Watcher> waiting = new LinkedHashSet<>();
    private final Map<Long, Watcher> streams = new LinkedHashMap<>();
    private Connection connection;
    private Members.Member member;
    private long requestBytesMax;
    private long lastId;

    Watches(Loop loop, Calls calls, CurveKeys curve) {
        this.loop = loop;
        this.calls = calls;
        this.curve = curve;
    }

    /** Starts a watch. It fails unless a node has created it within the timeout. */
    void add(Watcher watcher, long timeoutNanos) {
        if (calls.isClosed()) {
            fail(watcher, Errors.closed());
            return;
        }
        all.add(watcher);
        waiting.add(watcher);
        Loop.Timer deadline = loop.after(timeoutNanos, () -> fail(watcher, Calls.deadlineExceeded(calls.obstacle)));
        watcher.created.whenComplete((nothing, error) -> deadline.cancel());
    }

    void resume(Watcher watcher) {
        if (!watcher.ended && watcher.stream == 0) {
            waiting.add(watcher);
        }
    }

    void remove(Watcher watcher) {
        watcher.ended = true;
        watcher.created.cancel(false);
        all.remove(watcher);
        waiting.remove(watcher);
        closeStream(watcher);
    }

    /** Opens a stream for each watch that needs one. */
    void send() {
        if (waiting.isEmpty()) {
            return;
        }
        String token = calls.login.token();
        if (token == null || connection == null && !connect()) {
            return;
        }
        int slot = connection.slotOf(token);
        List<Watcher> oversized = new ArrayList<>();
        for (Watcher watcher : waiting) {
            byte[] request = watcher.restart().toByteArray();
            if (request.length > requestBytesMax) {
                oversized.add(watcher); // The node could close the connection, which all watches share.
                continue;
            }
            watcher.stream = ++lastId;
            watcher.token = token;
            streams.put(watcher.stream, watcher);
            connection.send(METHOD, WireRecord.STREAM_OPEN, slot, watcher.stream, OPTIONS);
            connection.send(METHOD, WireRecord.STREAM_MESSAGE, slot, watcher.stream, request);
        }
        waiting.clear();
        oversized.forEach(watcher -> fail(watcher, new RefusedException(Errors.INVALID_ARGUMENT, Errors.TOO_LARGE)));
    }

    private boolean connect() {
        Link link = calls.link();
        if (link == null) {
            return false;
        }
        Optional<Address> address = link.watchAddress();
        if (address.isEmpty()) {
            calls.leave(link.member);
            calls.link();
            return false;
        }
        member = link.member;
        requestBytesMax = link.hello.getRequestBytesMax();
        connection = new Connection(loop, address.get(), member.failures, curve, this);
        return true;
    }

    /** Advances the position of quiet watches, so that they can resume after a compaction. */
    void requestProgress() {
        streams.keySet().forEach(id -> connection.sendOnStream(METHOD, WireRecord.STREAM_MESSAGE, id, PROGRESS));
    }

    @Override
    public void received(Connection from, WireRecord record) {
        Watcher watcher = streams.get(record.id());
        if (record.id() == 0) {
            from.end("the node is shutting down");
        } else if (watcher == null) {
            return; // The client has closed the stream.
        } else if (record.method() != METHOD) {
            throw record.unexpected();
        } else if (record.kind() == WireRecord.STREAM_MESSAGE && record.status() == 0) {
            respond(watcher, record.parse(WatchResponse.parser()), record.payload().capacity());
        } else if (record.kind() != WireRecord.STREAM_CLOSE) {
            throw record.unexpected();
        } else if (record.error() instanceof RefusedException refusal) {
            rejected(watcher, refusal);
        } else if (record.status() == Errors.RESOURCE_EXHAUSTED) {
            calls.obstacle = record.error();
            retry(watcher);
        } else {
            from.end(record.error());
        }
    }

    private void respond(Watcher watcher, WatchResponse response, int bytes) {
        if (response.getCreated() && !response.getCanceled() && !calls.members.isOurs(response.getHeader())) {
            connection.end("the node belongs to another cluster");
        } else if (response.getCompactRevision() != 0) {
            fail(watcher, new CompactedException(response.getCompactRevision()));
        } else if (response.getCanceled()) {
            rejected(watcher, Errors.ofCancelReason(response.getCancelReason()));
        } else if (!watcher.receive(response, bytes)) {
            closeStream(watcher);
        }
    }

    private void rejected(Watcher watcher, KvorumException error) {
        if (calls.login.renews(error, watcher.token)) {
            retry(watcher);
        } else {
            fail(watcher, error);
        }
    }

    private void retry(Watcher watcher) {
        closeStream(watcher);
        loop.after(Members.backoff(watcher.attempts++), () -> resume(watcher));
    }

    @Override
    public void ended(Connection ended, KvorumException reason) {
        connection = null;
        calls.obstacle = reason;
        if (!streams.isEmpty()) {
            calls.leave(member);
        }
        streams.values().forEach(watcher -> watcher.stream = 0);
        waiting.addAll(streams.values());
        streams.clear();
    }

    private void closeStream(Watcher watcher) {
        if (streams.remove(watcher.stream) != null) {
            connection.sendOnStream(METHOD, WireRecord.STREAM_CLOSE, watcher.stream, new byte[0]);
        }
        watcher.stream = 0;
    }

    private void fail(Watcher watcher, KvorumException error) {
        if (!watcher.ended) {
            watcher.created.completeExceptionally(error);
            remove(watcher);
            watcher.sink.fail(error);
        }
    }

    /** Fails the watches that need a stream, because the cluster rejects the client. */
    void refuse(KvorumException reason) {
        List.copyOf(waiting).forEach(watcher -> fail(watcher, reason));
    }

    void abort() {
        List.copyOf(all).forEach(watcher -> fail(watcher, Errors.closed()));
    }
}
