package io.kvorum;

import com.google.protobuf.InvalidProtocolBufferException;
import com.google.protobuf.Parser;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;

/**
 * One record of a batch.
 *
 * <pre>| u32 length | u8 method | u8 kind | u16 status | u64 id | payload |      little-endian</pre>
 */
record WireRecord(int method, int kind, int status, long id, ByteBuffer payload) {
    static final int HEADER_BYTES = 16;

    static final int CALL = 0;
    static final int REPLY = 1;
    static final int STREAM_OPEN = 2;
    static final int STREAM_MESSAGE = 3;
    static final int STREAM_CLOSE = 4;
    static final int STREAM_RESUME = 6;
    static final int TOKEN = 8;
    static final int PART = 10;
    static final int SESSION = 11;
    static final int RECORDED_ERROR = 12;
    static final int CHUNK = 13;

    /** Splits a batch. The payloads share its array. */
    static List<WireRecord> split(byte[] batch) {
        ByteBuffer in = ByteBuffer.wrap(batch).order(ByteOrder.LITTLE_ENDIAN);
        List<WireRecord> records = new ArrayList<>();
        while (in.hasRemaining()) {
            int length = in.remaining() < HEADER_BYTES ? -1 : in.getInt();
            if (length < 0 || length > in.remaining() - (HEADER_BYTES - Integer.BYTES)) {
                throw new ProtocolViolation("a truncated record");
            }
            records.add(new WireRecord(in.get() & 0xff, in.get() & 0xff, in.getShort() & 0xffff, in.getLong(),
                    in.slice(in.position(), length)));
            in.position(in.position() + length);
        }
        return records;
    }

    /** Appends a record to a little-endian buffer. */
    static ByteBuffer write(ByteBuffer out, int method, int kind, int status, long id, byte[] payload) {
        return out.putInt(payload.length).put((byte) method).put((byte) kind).putShort((short) status).putLong(id)
                .put(payload);
    }

    <T> T parse(Parser<T> parser) {
        try {
            return parser.parseFrom(payload);
        } catch (InvalidProtocolBufferException e) {
            throw new ProtocolViolation("a response to method " + method + " does not parse: " + e.getMessage());
        }
    }

    KvorumException error() {
        return Errors.of(status, StandardCharsets.UTF_8.decode(payload.duplicate()).toString());
    }

    ProtocolViolation unexpected() {
        return new ProtocolViolation("an unexpected record of method " + method + " and kind " + kind);
    }
}
