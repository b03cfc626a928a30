package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.kvorum.proto.Event;
import io.kvorum.proto.KeyValue;
import io.kvorum.proto.LeaseGrantResponse;
import io.kvorum.proto.LeaseRevokeRequest;
import io.kvorum.proto.PutRequest;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.WatchResponse;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Registrations whose steps are interrupted at chosen points. */
class ServiceTest extends WithFakeNode {
    @BeforeEach
    void closeWithoutWaitingForASession() {
        node.sessions = false;
    }

    /** Grants a lease, and returns the put that uses it. */
    private FakeNode.Request grant(long lease) {
        node.reply(node.expect(Method.LEASE_GRANT), LeaseGrantResponse.newBuilder().setID(lease).setTTL(600).build());
        FakeNode.Request put = node.expect(Method.PUT);
        assertEquals(Op.putRequest("services/mail/a", "").setLease(lease).build(),
                put.record().parse(PutRequest.parser()));
        return put;
    }

    private void revoke(long lease) {
        FakeNode.Request request = node.expect(Method.LEASE_REVOKE);
        assertEquals(lease, request.record().parse(LeaseRevokeRequest.parser()).getID());
        node.reply(request, DONE);
    }

    private CompletableFuture<Instance> register() {
        return client.service("mail").register("a");
    }

    @Test
    void aFailedOrCancelledRegistrationRevokesItsLease() {
        CompletableFuture<Instance> failed = register();
        node.fail(grant(1), 14, TIMED_OUT);
        revoke(1);
        failure(AmbiguousException.class, failed);
        CompletableFuture<Instance> cancelled = register();
        grant(2);
        cancelled.cancel(false);
        revoke(2);
    }

    @Test
    void closingDuringANewAttemptRevokesItsLease() {
        CompletableFuture<Instance> instance = register();
        node.reply(grant(1), DONE);
        FakeNode.Request stream = node.expect(Method.WATCH, WireRecord.STREAM_MESSAGE);
        node.reply(stream, WatchResponse.newBuilder().setCreated(true).setHeader(header(7)).build());
        node.reply(stream, WatchResponse.newBuilder().addEvents(Event.newBuilder().setType(Event.EventType.DELETE)
                .setKv(KeyValue.newBuilder().setModRevision(8))).build());
        revoke(1);
        grant(2);
        CompletableFuture<Void> closed = CompletableFuture.runAsync(instance.join()::close);
        revoke(2);
        closed.join();
    }

    @Test
    void aDeletionThatTheWatchMissesIsFoundByARead() {
        register();
        node.reply(grant(1), DONE);
        node.reply(node.expect(Method.WATCH, WireRecord.STREAM_MESSAGE),
                WatchResponse.newBuilder().setCanceled(true).setCompactRevision(15).build());
        node.reply(node.expect(Method.RANGE), RangeResponse.newBuilder().setHeader(header(20)).build());
        revoke(1);
        node.reply(grant(2), DONE);
    }
}
