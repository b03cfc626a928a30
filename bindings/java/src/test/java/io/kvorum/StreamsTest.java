package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.ByteString;
import io.kvorum.proto.AuthenticateResponse;
import io.kvorum.proto.Event;
import io.kvorum.proto.KeyValue;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.RangeStreamResponse;
import io.kvorum.proto.WatchRequest;
import io.kvorum.proto.WatchResponse;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

/** Watches and streamed ranges that are interrupted at chosen points. */
class StreamsTest extends WithFakeNode {
    private final BlockingQueue<List<Event>> delivered = new LinkedBlockingQueue<>();

    private static WatchResponse.Builder events(long revision, int valueBytes) {
        return WatchResponse.newBuilder().addEvents(Event.newBuilder().setKv(
                KeyValue.newBuilder().setModRevision(revision).setValue(ByteString.copyFrom(new byte[valueBytes]))));
    }

    private FakeNode.Request creation(long expectedStart) {
        FakeNode.Request request = node.expect(Method.WATCH, WireRecord.STREAM_MESSAGE);
        WatchRequest message = request.record().parse(WatchRequest.parser());
        if (message.hasProgressRequest()) {
            return creation(expectedStart);
        }
        assertEquals(expectedStart, message.getCreateRequest().getStartRevision());
        return request;
    }

    private FakeNode.Request create(long expectedStart, long revision) {
        FakeNode.Request request = creation(expectedStart);
        node.reply(request, WatchResponse.newBuilder().setCreated(true).setHeader(header(revision)).build());
        return request;
    }

    @Test
    void watchResumesAfterTheLastWholeRevision() throws InterruptedException {
        client.watch(Keys.of("k"), delivered::add);
        node.fail(create(0, 10), 14, Errors.NO_LEADER);
        FakeNode.Request stream = create(11, 50);
        node.reply(stream, WatchResponse.newBuilder().setHeader(header(20)).build());
        node.reply(stream, events(30, 1).setFragment(true).build());
        node.fail(stream, 14, Errors.NO_LEADER);
        stream = create(21, 50);
        node.reply(stream, events(30, 1).setFragment(true).build());
        node.reply(stream, events(30, 2).build());
        assertEquals(2, delivered.take().size());
        node.fail(stream, 14, Errors.NO_LEADER);
        create(31, 50);
    }

    @Test
    void progressBeforeCreationOrBetweenFragmentsIsIgnored() {
        WatchResponse progress = WatchResponse.newBuilder().setHeader(header(50)).build();
        client.watch(Keys.of("k").watchRequest().setStartRevision(5).build(), delivered::add);
        node.fail(create(5, 50), 14, Errors.NO_LEADER);
        FakeNode.Request stream = creation(5);
        node.reply(stream, progress);
        node.fail(stream, 14, Errors.NO_LEADER);
        stream = create(5, 50);
        node.reply(stream, events(30, 1).setFragment(true).build());
        node.reply(stream, progress);
        node.fail(stream, 14, Errors.NO_LEADER);
        create(5, 50);
        assertEquals(0, delivered.size());
    }

    @Test
    void watchOutlastsAMemberThatLagsButNotAClusterThatWentBack() {
        CompletableFuture<KvorumException> failed = new CompletableFuture<>();
        client.watch(Keys.of("k"), new WatchListener() {
            @Override
            public void onEvents(List<Event> events) { }

            @Override
            public void onError(KvorumException error) {
                failed.complete(error);
            }
        });
        FakeNode.Request stream = create(0, 10);
        for (long revision : new long[] {10, 9}) {
            node.fail(stream, 14, Errors.NO_LEADER);
            stream = create(11, 8);
            node.reply(node.expect(Method.RANGE), RangeResponse.newBuilder().setHeader(header(revision)).build());
        }
        assertTrue(failed.join().getMessage().contains("gone back from 10 to 9"));
    }

    @Test
    void watchUsesTheRequestPortIfTheWatchPortIsClosedAndFailsForAPermanentError() {
        try (FakeNode gone = new FakeNode()) {
            node.watchEndpoint = gone.endpoint;
        }
        CompletableFuture<Watch> watch = client.watch(Keys.of("k"), delivered::add);
        node.fail(creation(0), 13, "internal");
        assertEquals("internal", failure(KvorumException.class, watch).getMessage());
    }

    @SuppressWarnings("unchecked")
    private static <E extends Throwable> void sneak(Throwable error) throws E {
        throw (E) error;
    }

    @Test
    void oversizedWatchIsRefusedAndNotSent() {
        CompletableFuture<Watch> oversized = client.watch(Keys.of("k".repeat(2 << 20)), delivered::add);
        client.watch(Keys.of("k").watchRequest().setStartRevision(5).build(), delivered::add);
        create(5, 50);
        assertEquals(Errors.TOO_LARGE, failure(RefusedException.class, oversized).getMessage());
    }

    @Test
    void blockedListenerSuspendsItsWatchAndThrowingOneDoesNot() throws InterruptedException {
        CompletableFuture<Void> unblock = new CompletableFuture<>();
        client.watch(Keys.of("k"), events -> {
            unblock.join();
            delivered.add(events);
            if (delivered.size() == 1) {
                sneak(new Exception("thrown by the test"));
            }
        });
        FakeNode.Request stream = create(0, 1);
        node.reply(stream, events(2, 1).build());
        node.reply(stream, events(3, 9 << 20).build());
        node.reply(stream, events(4, 1).build());
        node.expect(Method.WATCH, WireRecord.STREAM_CLOSE);
        unblock.complete(null);
        node.reply(create(4, 4), events(4, 1).build());
        for (long revision = 2; revision <= 4; revision++) {
            assertEquals(revision, delivered.take().get(0).getKv().getModRevision());
        }
    }

    @Test
    void suspendedWatchResumesWithoutLogin() throws InterruptedException {
        client.close();
        client = builder().user("ada", "old").build();
        CompletableFuture<Void> unblock = new CompletableFuture<>();
        client.watch(Keys.of("k"), events -> {
            unblock.join();
            delivered.add(events);
        });
        node.reply(node.expect(Method.AUTHENTICATE), AuthenticateResponse.newBuilder().setToken("1").build());
        FakeNode.Request stream = create(0, 1);
        node.reply(stream, events(2, 1).build());
        node.reply(stream, events(3, 9 << 20).build());
        node.expect(Method.WATCH, WireRecord.STREAM_CLOSE);
        client.get("k");
        node.fail(node.expect(Method.RANGE), 16, Errors.INVALID_TOKEN);
        node.fail(node.expect(Method.AUTHENTICATE), 3, "etcdserver: authentication failed");
        unblock.complete(null);
        node.reply(create(4, 4), events(4, 1).build());
        for (long revision = 2; revision <= 4; revision++) {
            assertEquals(revision, delivered.take().get(0).getKv().getModRevision());
        }
    }

    @Test
    void rangeContinuesBehindItsLastKey() {
        Stream<KeyValue> pairs = client.stream(Keys.range("a", "z"), 5);
        FakeNode.Request first = node.expect(Method.RANGE_STREAM, WireRecord.STREAM_OPEN);
        node.reply(first, part("b").build());
        node.fail(first, 14, "etcdserver: server stopped");
        FakeNode.Request second = node.expect(Method.RANGE_STREAM, WireRecord.STREAM_OPEN);
        assertEquals(Keys.range("b\0", "z").rangeRequest().setRevision(5).build(),
                second.record().parse(RangeRequest.parser()));
        node.reply(second, part("c").build());
        node.respond(second, WireRecord.STREAM_CLOSE, 0, FakeNode.NOTHING);
        assertEquals(List.of("b", "c"), pairs.map(pair -> pair.getKey().toStringUtf8()).toList());
    }

    private static RangeStreamResponse.Builder part(String key) {
        return RangeStreamResponse.newBuilder().setRangeResponse(
                RangeResponse.newBuilder().addKvs(KeyValue.newBuilder().setKey(ByteString.copyFromUtf8(key))));
    }
}
