package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.nio.ByteBuffer;
import java.util.List;
import org.junit.jupiter.api.Test;

class PartsTest {
    private final Parts parts = new Parts();

    private List<WireRecord> join(int status, long id, byte[] payload) {
        return parts.join(WireRecord.split(FakeNode.encode(2, WireRecord.PART, status, id, payload)));
    }

    @Test
    void repliesInterleaveAndAnEmptyPartDropsOne() {
        assertEquals(List.of(), join(1, 7, new byte[] {2, 0, 0, 0, 5}));
        assertEquals(List.of(), join(1, 8, new byte[] {2, 0, 0, 0, 9}));
        assertEquals(List.of(), join(0, 8, FakeNode.NOTHING));
        WireRecord reply = new WireRecord(2, WireRecord.REPLY, 0, 7, ByteBuffer.wrap(new byte[] {5, 6}));
        assertEquals(List.of(reply), join(0, 7, new byte[] {6}));
        assertThrows(ProtocolViolation.class, () -> join(0, 8, new byte[] {9}));
    }

    @Test
    void wrongLengthsAreRejected() {
        for (byte[] first : new byte[][] {{1}, {0, 0, 0, -1}, {1, 0, 0, 0, 5, 6}}) {
            assertThrows(ProtocolViolation.class, () -> join(1, 7, first));
        }
    }
}
