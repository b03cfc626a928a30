package io.kvorum;

import io.kvorum.proto.HelloResponse;
import io.kvorum.proto.RangeResponse;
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
 * The connection for watches, with one stream for each.
 *
 * <p>It is made to the member that serves the calls, whose Hello has the address. When it ends, or the member has no
 * leader, the calls leave that member too, and the watches resume at the next one.
 *
 * <p>A route that proves unusable leads to the next (docs/internals/protocol.md, "Watches on the request port").
 */
final class Watches implements Connection.Handler {
    private static final int METHOD = Method.WATCH.number;
    private static final byte[] OPTIONS =
            WatchStreamOptions.newBuilder().setRequireLeader(true).setChunks(true).build().toByteArray();
    private static final byte[] PROGRESS = WatchRequest.newBuilder()
            .setProgressRequest(WatchProgressRequest.getDefaultInstance()).build().toByteArray();
    private static final byte[] PROGRESS_OF_ALL = WatchRequest.newBuilder()
            .setProgressRequest(WatchProgressRequest.newBuilder().setAllStreams(true)).build().toByteArray();
    private static final byte[] HELLO = Link.HELLO.toBuilder().setWatches(true).build().toByteArray();

    private enum Route { WATCH_PORT, REQUEST_PORT }

    private final Loop loop;
    private final Calls calls;
    private final CurveKeys curve;
    private final Set<Watcher> all = new LinkedHashSet<>();
    private final Set<Watcher> waiting = new LinkedHashSet<>();
    private final Map<Long, Watcher> streams = new LinkedHashMap<>();
    private final Refusals refusals = new Refusals();
    private Connection connection;
    /** The link whose member the connection goes to. */
    private Link link;
    private Route route;
    /** Whether the connection has reached a watch process of this cluster. */
    private boolean established;
    private long lastId;
    /** The stream of an unanswered request for progress, or 0, and the streams whose watches were created by then. */
    private long progressStream;
    private List<Long> awaitingProgress = List.of();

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
        Loop.Timer deadline = loop.after(timeoutNanos,
                () -> fail(watcher, Calls.deadlineExceeded(calls.obstacle)));
        watcher.created.whenComplete((nothing, error) -> deadline.cancel());
    }

    /** Continues a suspended watch. The node accepts the watch's own token even if the password has changed. */
    void resume(Watcher watcher) {
        if (connection != null && watcher.suspendedOn == connection && !watcher.ended) {
            open(watcher, watcher.token, watcher.restart().toByteArray());
        }
        watcher.suspendedOn = null;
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
        String token = calls.login.token(calls);
        if (token == null) {
            return;
        }
        if (connection == null && !connect()) {
            return;
        }
        if (isAwaitingHello()) {
            return;
        }
        List<Watcher> oversized = new ArrayList<>();
        for (Watcher watcher : waiting) {
            byte[] request = watcher.restart().toByteArray();
            if (request.length > link.hello.getRequestBytesMax()) {
                oversized.add(watcher); // The node could close the connection, which all watches share.
                continue;
            }
            open(watcher, token, request);
        }
        waiting.clear();
        oversized.forEach(watcher -> fail(watcher, new RefusedException(Errors.INVALID_ARGUMENT, Errors.TOO_LARGE)));
    }

    private boolean isAwaitingHello() {
        return needsHello() && !established;
    }

    /** Whether the connection begins with Hello. A watch port of 0.8.0, which reports no timeline, has none. */
    private boolean needsHello() {
        return route == Route.REQUEST_PORT || link.hello.hasTimeline();
    }

    private void open(Watcher watcher, String token, byte[] request) {
        int slot = connection.slotOf(token);
        watcher.stream = ++lastId;
        watcher.token = token;
        streams.put(watcher.stream, watcher);
        connection.send(METHOD, WireRecord.STREAM_OPEN, slot, watcher.stream, OPTIONS);
        connection.send(METHOD, WireRecord.STREAM_MESSAGE, slot, watcher.stream, request);
    }

    private boolean connect() {
        Link current = calls.link();
        if (current == null) {
            return false;
        }
        Optional<Address> watchPort = current.watchAddress();
        if (current != link) {
            link = current;
            route = link.isDirect() && !link.member.servesWatches ? Route.WATCH_PORT : Route.REQUEST_PORT;
        }
        established = false;
        if (route == Route.WATCH_PORT && watchPort.isPresent()) {
            connection = new Connection(loop, watchPort.get(), link.turn, Loop.SECOND, curve, this);
        } else {
            route = Route.REQUEST_PORT;
            connection = new Connection(loop, link.member.address, link.turn, Connection.GREETING_NANOS, curve, this);
        }
        if (needsHello()) {
            connection.send(Method.HELLO.number, WireRecord.CALL, 0, ++lastId, HELLO);
        }
        return true;
    }

    private void greeted(WireRecord record) {
        if (record.method() != Method.HELLO.number || record.kind() != WireRecord.REPLY) {
            throw record.unexpected();
        }
        if (record.status() != 0) {
            connection.end(record.error());
            return;
        }
        HelloResponse hello = record.parse(HelloResponse.parser());
        Optional<KvorumException> doubt = calls.members.doubt(connection.address, hello);
        if (doubt.isPresent()) {
            connection.end(doubt.get());
        } else if (hello.getWatches()) {
            established = true;
            link.member.servesWatches |= route == Route.REQUEST_PORT;
        } else {
            connection.end("the node has not passed the connection to its watch process");
        }
    }

    /** Advances the position of quiet watches, so that they can resume after a compaction. */
    void requestProgress() {
        if (progressStream != 0 || streams.isEmpty()) {
            return;
        }
        awaitingProgress = streams.values().stream().filter(Watcher::isCreatedOnStream).map(one -> one.stream).toList();
        progressStream = ++lastId;
        connection.sendOnStream(METHOD, WireRecord.STREAM_OPEN, progressStream, new byte[0]);
        connection.sendOnStream(METHOD, WireRecord.STREAM_MESSAGE, progressStream, PROGRESS_OF_ALL);
    }

    /** The streams that the response does not cover get requests of their own. An older node covers none. */
    private void progressReported(WireRecord record) {
        WatchResponse response = WatchResponse.getDefaultInstance();
        if (record.kind() == WireRecord.STREAM_MESSAGE) {
            response = record.parse(WatchResponse.parser());
            connection.sendOnStream(METHOD, WireRecord.STREAM_CLOSE, progressStream, new byte[0]);
        }
        progressStream = 0;
        Set<Long> leftOut = Set.copyOf(
                response.hasAllStreams() ? response.getAllStreams().getExceptStreamsList() : awaitingProgress);
        for (long id : awaitingProgress) {
            Watcher watcher = streams.get(id);
            if (watcher != null && leftOut.contains(id)) {
                connection.sendOnStream(METHOD, WireRecord.STREAM_MESSAGE, id, PROGRESS);
            } else if (watcher != null) {
                watcher.receive(response, 0);
            }
        }
    }

    @Override
    public void received(Connection from, WireRecord record) {
        Watcher watcher = streams.get(record.id());
        if (record.id() == 0) {
            from.end("the node is shutting down");
        } else if (isAwaitingHello()) {
            greeted(record);
        } else if (record.id() == progressStream) {
            progressReported(record);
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
        } else if (record.status() == Errors.UNAVAILABLE || record.status() == 0) {
            established = true;
            from.end(record.error());
        } else {
            fail(watcher, record.error());
        }
    }

    private void respond(Watcher watcher, WatchResponse response, int bytes) {
        if (response.getHeader().getClusterId() != 0 && !calls.members.isOurs(response.getHeader())) {
            established = false;
            connection.end(Errors.otherCluster(connection.address));
            return;
        }
        established = true;
        refusals.clear();
        if (response.getCreated() && !response.getCanceled() && response.getHeader().getRevision() < watcher.seen) {
            checkHistory(watcher, watcher.stream, watcher.seen);
        }
        if (response.getCompactRevision() != 0) {
            fail(watcher, new CompactedException(response.getCompactRevision()));
        } else if (response.getCanceled()) {
            rejected(watcher, Errors.ofCancelReason(response.getCancelReason()));
        } else if (!watcher.receive(response, bytes)) {
            closeStream(watcher);
            watcher.suspendedOn = connection;
        }
    }

    /** The member is behind the watch. A linearizable read tells whether it lags, or the cluster has gone back. */
    private void checkHistory(Watcher watcher, long stream, long seen) {
        if (watcher.stream != stream) {
            return;
        }
        calls.call(Method.RANGE, watcher.probe(), RangeResponse.parser(), Calls.INTERNAL_TIMEOUT_NANOS)
                .whenComplete((found, error) -> {
                    if (error instanceof RefusedException refusal && !Errors.isRefusedKey(refusal)) {
                        fail(watcher, refusal);
                    } else if (error != null) {
                        loop.after(Loop.SECOND, () -> checkHistory(watcher, stream, seen));
                    } else if (found.getHeader().getRevision() < seen) {
                        fail(watcher, new RefusedException(Errors.FAILED_PRECONDITION,
                                "the cluster's revision has gone back from " + seen + " to "
                                        + found.getHeader().getRevision() + ", as after a restore"));
                    }
                });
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
        loop.after(Backoff.RETRY.nanos(++watcher.attempts), () -> resume(watcher));
    }

    @Override
    public void ended(Connection ended, KvorumException reason) {
        connection = null;
        progressStream = 0;
        calls.obstacle = reason;
        streams.values().forEach(Watcher::loseStream);
        waiting.addAll(streams.values());
        streams.clear();
        if (route == Route.WATCH_PORT && !established) {
            route = Route.REQUEST_PORT; // Also if the watch has timed out, or each later one would as well.
            return;
        }
        if (waiting.isEmpty()) {
            return;
        }
        link.hasFailedWatches = !established;
        if (ended.wasLost) {
            calls.leave(link, true);
        } else {
            calls.leave(link.member);
        }
    }

    private void closeStream(Watcher watcher) {
        if (streams.remove(watcher.stream) != null) {
            connection.sendOnStream(METHOD, WireRecord.STREAM_CLOSE, watcher.stream, new byte[0]);
        }
        watcher.loseStream();
    }

    private void fail(Watcher watcher, KvorumException error) {
        if (!watcher.ended) {
            watcher.created.completeExceptionally(error);
            remove(watcher);
            watcher.sink.fail(error);
        }
    }

    /** Fails the watches that need a stream, because none can be had. Running ones outlast a rotation of keys. */
    void refuse(KvorumException reason) {
        boolean mayPass = false;
        if (Errors.isRefusedKey(reason)) {
            refusals.add(loop.now());
            mayPass = !refusals.arePermanent();
        }
        for (Watcher watcher : List.copyOf(waiting)) {
            if (!mayPass || !watcher.created.isDone()) {
                fail(watcher, reason);
            }
        }
    }

    void abort() {
        List.copyOf(all).forEach(watcher -> fail(watcher, Errors.closed()));
    }
}
