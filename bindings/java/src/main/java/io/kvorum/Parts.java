package io.kvorum;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** The unfinished replies of one connection (docs/internals/protocol.md, "Parts"). */
final class Parts {
    private final Map<Long, ByteBuffer> replies = new HashMap<>();

    boolean isIncomplete() {
        return !replies.isEmpty();
    }

    /** Returns the batch itself or, for a part, the reply that it completes, if any. */
    List<WireRecord> join(List<WireRecord> batch) {
        if (batch.size() != 1 || batch.get(0).kind() != WireRecord.PART) {
            return batch;
        }
        WireRecord part = batch.get(0);
        ByteBuffer piece = part.payload().order(ByteOrder.LITTLE_ENDIAN);
        ByteBuffer reply = replies.remove(part.id());
        if (part.status() != (reply == null ? 1 : 0)) {
            throw part.unexpected();
        }
        if (reply == null) {
            int length = piece.remaining() < Integer.BYTES ? -1 : piece.getInt();
            if (length < 0 || length > Integer.MAX_VALUE - WireRecord.HEADER_BYTES) {
                throw new ProtocolViolation("a part with an invalid total length");
            }
            reply = ByteBuffer.allocate(length);
        } else if (!piece.hasRemaining()) {
            return List.of();
        }
        if (piece.remaining() > reply.remaining()) {
            throw new ProtocolViolation("a part beyond the end of its reply");
        }
        if (reply.put(piece).hasRemaining()) {
            replies.put(part.id(), reply);
            return List.of();
        }
        return List.of(new WireRecord(part.method(), WireRecord.REPLY, 0, part.id(), reply.flip()));
    }
}
