package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.KeyValue;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.RangeStreamResponse;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.Iterator;
import java.util.List;
import java.util.NoSuchElementException;
import java.util.Optional;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CancellationException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/**
 * A streamed range at a fixed revision. The I/O thread queues its parts and the application's thread takes them, which
 * grants the node credit for more. After a failover it continues behind the last key that arrived.
 */
final class RangeStream extends Call<RangeStreamResponse> {
    private static final int WINDOW_PARTS = 4;

    private final Core core;
    private final long timeoutNanos;
    private final RangeRequest request;
    /** Ends with an empty Optional, once the call is done. */
    private final BlockingQueue<Optional<List<KeyValue>>> parts = new LinkedBlockingQueue<>();
    private ByteString lastKey;

    private RangeStream(Core core, RangeRequest request, long timeoutNanos) {
        super(Method.RANGE_STREAM, request, RangeStreamResponse.parser());
        this.core = core;
        this.request = request;
        this.timeoutNanos = timeoutNanos;
    }

    /** {@code request} must have a revision. The timeout applies to each wait for a part. */
    static Stream<KeyValue> open(Core core, RangeRequest request, long timeoutNanos) {
        RangeStream stream = new RangeStream(core, request, timeoutNanos);
        core.loop.start(() -> {
            core.calls.submit(stream, Arguments.FOREVER_NANOS);
            return stream.whenComplete((last, error) -> stream.parts.add(Optional.empty()));
        });
        Iterator<KeyValue> pairs = stream.new Pairs();
        return StreamSupport.stream(Spliterators.spliteratorUnknownSize(pairs, Spliterator.ORDERED), false)
                .onClose(() -> core.loop.execute(() -> stream.cancel(false)));
    }

    @Override
    void send(Connection connection, int slot) {
        byte[] rest = lastKey == null ? payload
                : request.toBuilder().setKey(lastKey.concat(Keys.ZERO)).build().toByteArray();
        connection.send(method.number, WireRecord.STREAM_OPEN, slot, id, rest);
        grant(Math.max(1, WINDOW_PARTS - parts.size()));
    }

    private void grant(int credit) {
        if (link != null) {
            link.connection.sendOnStream(method.number, WireRecord.STREAM_RESUME, id,
                    ByteBuffer.allocate(Integer.BYTES).order(ByteOrder.LITTLE_ENDIAN).putInt(credit).array());
        }
    }

    @Override
    void receive(WireRecord record) {
        if (record.kind() == WireRecord.STREAM_CLOSE) {
            complete(null);
            return;
        }
        if (record.kind() != WireRecord.STREAM_MESSAGE) {
            throw record.unexpected();
        }
        RangeResponse part = record.parse(parser).getRangeResponse();
        if (part.getKvsCount() > 0) {
            lastKey = part.getKvs(part.getKvsCount() - 1).getKey();
        }
        parts.add(Optional.of(part.getKvsList()));
        if (part.hasHeader()) {
            complete(null);
        }
    }

    @Override
    boolean acceptsError(int kind) {
        return kind == WireRecord.STREAM_CLOSE || kind == WireRecord.REPLY;
    }

    @Override
    void cancelAttempt() {
        link.connection.sendOnStream(method.number, WireRecord.STREAM_CLOSE, id, new byte[0]);
    }

    private void expire() {
        Link silent = link;
        completeExceptionally(Calls.deadlineExceeded(lastError != null ? lastError : core.calls.obstacle));
        if (silent != null) {
            core.calls.leave(silent.member);
        }
    }

    /** The application's side. */
    private final class Pairs implements Iterator<KeyValue> {
        private Iterator<KeyValue> part = List.<KeyValue>of().iterator();
        private boolean ended;

        @Override
        public boolean hasNext() {
            while (!part.hasNext() && !ended) {
                Optional<List<KeyValue>> next = take();
                ended = next.isEmpty();
                part = next.orElse(List.of()).iterator();
                core.loop.execute(() -> grant(1));
            }
            if (ended) {
                Errors.join(RangeStream.this);
            }
            return !ended;
        }

        private Optional<List<KeyValue>> take() {
            try {
                Optional<List<KeyValue>> next = parts.poll(timeoutNanos, TimeUnit.NANOSECONDS);
                if (next == null) {
                    core.loop.execute(RangeStream.this::expire);
                    return parts.take();
                }
                return next;
            } catch (InterruptedException e) {
                Thread.currentThread().interrupt();
                throw new CancellationException("interrupted while reading a range");
            }
        }

        @Override
        public KeyValue next() {
            if (!hasNext()) {
                throw new NoSuchElementException();
            }
            return part.next();
        }
    }
}
