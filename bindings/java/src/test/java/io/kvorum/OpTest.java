package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.kvorum.proto.LeaseGrantResponse;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** The operations of a transaction. */
class OpTest extends WithFakeNode {
    @Test
    void putAttachesTheKeyToALease() {
        node.sessions = false;
        CompletableFuture<Lease> lease = client.lease(Duration.ofSeconds(600));
        node.reply(node.expect(Method.LEASE_GRANT), LeaseGrantResponse.newBuilder().setID(42).setTTL(600).build());
        assertEquals(Op.put("k", "v").getRequestPut().toBuilder().setLease(42).build(),
                Op.put("k", "v", lease.join()).getRequestPut());
    }
}
