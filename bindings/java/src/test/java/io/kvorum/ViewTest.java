package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.ByteString;
import io.kvorum.proto.Event;
import io.kvorum.proto.KeyValue;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.RangeStreamResponse;
import io.kvorum.proto.WatchRequest;
import io.kvorum.proto.WatchResponse;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;

/** Views whose reads and watches are interrupted at chosen points. */
class ViewTest extends WithFakeNode {
    private static final Duration PATIENCE = Duration.ofSeconds(60);

    private final BlockingQueue<Map<ByteString, Optional<ByteString>>> changes = new LinkedBlockingQueue<>();
    private FakeNode.Request stream;

    private static ByteString bytes(String text) {
        return ByteString.copyFromUtf8(text);
    }

    private static KeyValue pair(String key, long revision) {
        return KeyValue.newBuilder().setKey(bytes("p/" + key)).setValue(bytes("v")).setModRevision(revision).build();
    }

    private void tellRevision(long revision) {
        node.reply(node.expect(Method.RANGE), RangeResponse.newBuilder().setHeader(header(revision)).build());
    }

    private FakeNode.Request expectRead(long revision) {
        tellRevision(revision);
        FakeNode.Request read = node.expect(Method.RANGE_STREAM, WireRecord.STREAM_OPEN);
        assertEquals(revision, read.record().parse(RangeRequest.parser()).getRevision());
        return read;
    }

    /** Serves a read at the revision, and the watch after it. */
    private void load(long revision, KeyValue... pairs) {
        node.reply(expectRead(revision), RangeStreamResponse.newBuilder()
                .setRangeResponse(RangeResponse.newBuilder().setHeader(header(revision)).addAllKvs(List.of(pairs)))
                .build());
        createWatch(revision + 1);
    }

    private void createWatch(long expectedStart) {
        WatchRequest request;
        do {
            stream = node.expect(Method.WATCH, WireRecord.STREAM_MESSAGE);
            request = stream.record().parse(WatchRequest.parser());
        } while (!request.hasCreateRequest());
        assertEquals(expectedStart, request.getCreateRequest().getStartRevision());
        node.reply(stream, WatchResponse.newBuilder().setCreated(true).setHeader(header(expectedStart - 1)).build());
    }

    private void put(KeyValue pair) {
        node.reply(stream, WatchResponse.newBuilder().addEvents(Event.newBuilder().setKv(pair)).build());
    }

    private void compact() {
        node.reply(stream, WatchResponse.newBuilder().setCanceled(true).setCompactRevision(15).build());
    }

    private View open(ViewListener listener) {
        CompletableFuture<View> view = client.view("p/", listener);
        load(10, pair("a", 5), pair("b", 6));
        return view.join();
    }

    @Test
    void aResumedViewIsCurrentOnlyAtTheRevisionOfALaterRead() throws InterruptedException {
        View view = open(changes::add);
        assertTrue(view.isCurrent());
        node.fail(stream, 14, Errors.NO_LEADER);
        createWatch(11);
        FakeNode.Request read = node.expect(Method.RANGE);
        put(pair("c", 11));
        assertTrue(view.await(11, PATIENCE));
        assertFalse(view.isCurrent());
        node.reply(read, RangeResponse.newBuilder().setHeader(header(13)).build());
        put(pair("c", 12));
        assertTrue(view.await(12, PATIENCE));
        assertFalse(view.isCurrent());
        node.reply(stream, WatchResponse.newBuilder().setHeader(header(13)).build());
        assertTrue(view.await(View::isCurrent, PATIENCE));
        assertEquals(13, view.revision());
    }

    @Test
    void aReloadStartsOverAfterACompactionAndReportsTheDifference() throws InterruptedException {
        View view = open(changes::add);
        Map<ByteString, ByteString> before = view.snapshot();
        compact();
        node.fail(expectRead(16), Errors.OUT_OF_RANGE, Errors.COMPACTED);
        assertFalse(view.isCurrent());
        assertEquals(before, view.snapshot());
        load(20, pair("b", 6), pair("c", 12));
        assertEquals(Map.of(bytes("a"), Optional.empty(), bytes("c"), Optional.of(bytes("v"))), changes.take());
        tellRevision(20);
        assertTrue(view.await(View::isCurrent, PATIENCE));
        assertEquals(List.of(bytes("a"), bytes("b")), List.copyOf(before.keySet()));
    }

    @Test
    void theRevisionGoesBackWithTheCluster() throws InterruptedException {
        View view = open(changes::add);
        node.fail(stream, 14, Errors.NO_LEADER);
        createWatch(11);
        tellRevision(5);
        load(5, pair("a", 5));
        assertTrue(view.await(same -> same.revision() == 5, PATIENCE));
        assertEquals(Map.of(bytes("b"), Optional.empty()), changes.take());
    }

    @Test
    void aRefusedReloadFailsEveryReadUntilTheViewIsClosed() {
        View view = open(changes::add);
        compact();
        node.fail(node.expect(Method.RANGE), Errors.PERMISSION_DENIED, "etcdserver: permission denied");
        assertThrows(RefusedException.class, () -> view.await(99, PATIENCE));
        assertThrows(RefusedException.class, () -> view.get("a"));
        assertFalse(view.isCurrent());
        view.close();
        assertEquals(Optional.of(bytes("v")), view.get("a"));
    }

    @Test
    void aBlockedListenerSuspendsTheWatchAndMissesNothing() throws InterruptedException {
        CompletableFuture<Void> unblocked = new CompletableFuture<>();
        View view = open(changed -> {
            changes.add(changed);
            unblocked.join();
        });
        put(pair("a", 11));
        changes.take();
        put(pair("large", 12).toBuilder().setValue(ByteString.copyFrom(new byte[8 << 20])).build());
        assertEquals(stream.record().id(), node.expect(Method.WATCH, WireRecord.STREAM_CLOSE).record().id());
        assertFalse(view.isCurrent());
        assertEquals(11, view.revision());
        assertFalse(view.await(11, Duration.ZERO));
        unblocked.complete(null);
        createWatch(13);
        tellRevision(12);
        assertTrue(view.await(View::isCurrent, PATIENCE));
        assertTrue(changes.take().containsKey(bytes("large")));
    }

    @Test
    void closingTheClientEndsTheWaitsWhileAListenerBlocks() throws InterruptedException {
        CompletableFuture<Void> unblocked = new CompletableFuture<>();
        View view = open(changed -> {
            changes.add(changed);
            unblocked.join();
        });
        put(pair("c", 11));
        changes.take();
        Thread.startVirtualThread(client::close);
        assertFalse(view.await(11, Arguments.FOREVER));
        assertFalse(view.isCurrent());
        assertEquals(3, view.snapshot().size());
        unblocked.complete(null);
    }

    @Test
    void cancellingTheCreationEndsTheRead() {
        CompletableFuture<View> view = client.view("p/");
        FakeNode.Request read = expectRead(10);
        view.cancel(false);
        assertEquals(read.record().id(), node.expect(Method.RANGE_STREAM, WireRecord.STREAM_CLOSE).record().id());
    }

    @Test
    void closingTheClientFailsTheCreation() {
        CompletableFuture<View> view = client.view("p/");
        expectRead(10);
        client.close();
        failure(UnavailableException.class, view);
    }
}
