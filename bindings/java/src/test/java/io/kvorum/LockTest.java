package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.kvorum.proto.LeaseGrantResponse;
import io.kvorum.proto.LeaseKeepAliveResponse;
import io.kvorum.proto.LeaseRevokeRequest;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.ResponseOp;
import io.kvorum.proto.TxnRequest;
import io.kvorum.proto.TxnResponse;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Locks whose steps are interrupted at chosen points. The node grants a longer TTL than the one asked for. */
class LockTest extends WithFakeNode {
    private static final Duration TTL = Duration.ofSeconds(1);
    private static final Duration LONG_TTL = Duration.ofSeconds(600);
    private static final TxnResponse FIRST = TxnResponse.newBuilder().setSucceeded(true).setHeader(header(5))
            .addResponses(ResponseOp.newBuilder().setResponseRange(RangeResponse.getDefaultInstance())).build();

    private int leases;

    @BeforeEach
    void closeWithoutWaitingForASession() {
        node.sessions = false;
    }

    private void grant(long id) {
        node.reply(node.expect(Method.LEASE_GRANT), LeaseGrantResponse.newBuilder().setID(id).setTTL(600).build());
    }

    private Lease lease() {
        CompletableFuture<Lease> lease = client.lease(TTL);
        grant(42);
        return lease.join();
    }

    private void letIn() {
        node.reply(node.expect(Method.TXN), FIRST);
        node.reply(node.expect(Method.TXN), FIRST);
    }

    private static void timeOut(CompletableFuture<?> future) {
        assertThrows(TimeoutException.class, () -> future.get(1, TimeUnit.MILLISECONDS));
    }

    private static void interrupt(CompletableFuture<?> future) {
        Thread.currentThread().interrupt();
        assertThrows(InterruptedException.class, future::get);
    }

    /** Each way acts on the future of a lock, which is then granted. */
    private List<CompletableFuture<Lock>> grantAfter(List<Consumer<CompletableFuture<Lock>>> ways) {
        List<CompletableFuture<Lock>> locks = new ArrayList<>();
        for (Consumer<CompletableFuture<Lock>> way : ways) {
            CompletableFuture<Lock> lock = client.lock("name" + leases, TTL);
            locks.add(lock);
            grant(++leases);
            node.reply(node.expect(Method.TXN), FIRST);
            FakeNode.Request last = node.expect(Method.TXN);
            way.accept(lock);
            node.reply(last, FIRST);
        }
        return locks;
    }

    @Test
    void onlyLocksThatNobodyReceivesAreReleased() {
        List<Lock> received = new CopyOnWriteArrayList<>();
        List<CompletableFuture<Lock>> kept = grantAfter(List.of(
                lock -> { },
                lock -> timeOut(lock.thenAccept(received::add)),
                lock -> {
                    lock.whenComplete((held, error) -> received.add(held));
                    timeOut(lock);
                },
                lock -> {
                    CompletableFuture.allOf(lock, new CompletableFuture<>());
                    timeOut(lock);
                }));
        CompletableFuture<Lock> polled = grantAfter(List.of(LockTest::timeOut)).get(0);
        received.add(polled.join());
        List<CompletableFuture<Lock>> abandoned = grantAfter(List.of(
                LockTest::timeOut,
                LockTest::interrupt,
                lock -> timeOut(lock.thenApply(held -> held)),
                lock -> timeOut(lock.orTimeout(1, TimeUnit.HOURS)),
                lock -> lock.thenAccept(received::add).cancel(true),
                lock -> failure(TimeoutException.class, lock.copy().orTimeout(1, TimeUnit.MILLISECONDS))));
        abandoned.forEach(each -> node.reply(node.expect(Method.LEASE_REVOKE), DONE));
        abandoned.forEach(each -> failure(UnavailableException.class, each));
        assertEquals(3, received.size());
        kept.forEach(each -> received.add(each.join()));
        assertTrue(received.stream().allMatch(Lock::isHeld));
    }

    /** Grants the lease of a wait, which is then given up and becomes first. */
    private void giveUp(CompletableFuture<?> wait, long lease) {
        grant(lease);
        node.reply(node.expect(Method.TXN), FIRST);
        FakeNode.Request last = node.expect(Method.TXN);
        timeOut(wait);
        node.reply(last, FIRST);
    }

    private void expectRevocation(long lease) {
        FakeNode.Request request = node.expect(Method.LEASE_REVOKE);
        assertEquals(lease, request.record().parse(LeaseRevokeRequest.parser()).getID());
        node.reply(request, DONE);
    }

    @Test
    void retryDisplacesTheWaitThatWasGivenUp() {
        CompletableFuture<Lock> first = client.lock("name", LONG_TTL);
        giveUp(first, 1);
        CompletableFuture<Leadership> second = client.election("name").campaign("v", LONG_TTL);
        expectRevocation(1);
        giveUp(second, 2);
        CompletableFuture<Leadership> third = client.election("name").campaign("v", LONG_TTL);
        expectRevocation(2);
        grant(3);
        letIn();
        assertTrue(third.join().isHeld());
        CompletableFuture<?> both = CompletableFuture.allOf(first, second);
        client.close();
        failure(KvorumException.class, both);
    }

    @Test
    void displacedWaitQueuesAgainWhenPolledAndThenKeepsItsPlace() {
        CompletableFuture<Lock> polled = client.lock("name", LONG_TTL);
        giveUp(polled, 1);
        client.lock("name", LONG_TTL);
        expectRevocation(1);
        node.expect(Method.LEASE_GRANT);
        timeOut(polled);
        giveUp(polled, 2);
        CompletableFuture.runAsync(() -> client.lock("name", LONG_TTL)).join();
        node.expect(Method.LEASE_GRANT);
        assertTrue(polled.join().isHeld());
        assertEquals("name/2", polled.join().key().toStringUtf8());
    }

    @Test
    void retryOnTheSameLeaseGetsTheKey() {
        Lease lease = lease();
        CompletableFuture<Lock> givenUp = client.lock("name", lease);
        FakeNode.Request put = node.expect(Method.TXN);
        timeOut(givenUp);
        CompletableFuture<Lock> retry = client.lock("name", lease);
        client.get("k");
        node.expect(Method.RANGE);
        node.reply(put, FIRST);
        node.reply(expectDeletion(), FIRST);
        letIn();
        assertTrue(retry.join().isHeld());
    }

    @Test
    void holderOnTheSameLeaseDoesNotReadAsAnOutage() {
        Lease lease = lease();
        CompletableFuture<Lock> holder = client.lock("name", lease);
        FakeNode.Request put = node.expect(Method.TXN);
        CompletableFuture<Lock> unanswered = client.lock("name", lease, Duration.ofMillis(1));
        assertEquals(Errors.UNAVAILABLE, failure(UnavailableException.class, unanswered).code());
        CompletableFuture<Lock> waiter = client.lock("name", lease, Duration.ofSeconds(3));
        node.reply(put, FIRST);
        node.reply(node.expect(Method.TXN), FIRST);
        assertTrue(holder.join().isHeld());
        assertEquals(Errors.DEADLINE_EXCEEDED, failure(UnavailableException.class, waiter).code());
    }

    @Test
    void pollingForALossKeepsFewFutures() {
        Lease lease = lease();
        CompletableFuture<Lock> wait = client.lock("name", lease);
        letIn();
        Lock lock = wait.join();
        CompletableFuture<Void> kept = lock.lost();
        lock.lost().cancel(false);
        CompletableFuture<Void> polled = lock.lost();
        assertFalse(polled.isDone());
        CompletableFuture<?> combined = CompletableFuture.anyOf(polled, new CompletableFuture<>());
        for (int i = 0; i < 100; i++) {
            lock.lost().cancel(false);
        }
        for (int i = 0; i < 100; i++) {
            assertFalse(lock.lost().isDone());
            lock.lost().getNow(null);
            assertThrows(TimeoutException.class, () -> lock.lost().get(0, TimeUnit.SECONDS));
        }
        assertTrue(lock.entry.loss.size() < 10);
        CompletableFuture<Void> reused = lock.lost();
        lease.revoke();
        CompletableFuture.allOf(kept, combined, reused).join();
        assertTrue(lock.lost().isDone());
    }

    @Test
    void deletionWaitsForThePutAndIsRepeatedBeforeTheKeyIsUsedAgain() {
        node.sessions = true;
        Lease lease = lease();
        CompletableFuture<Lock> cancelled = client.lock("name", lease);
        FakeNode.Request put = node.expect(Method.TXN);
        cancelled.cancel(true);
        CompletableFuture<Lock> next = client.lock("name", lease);
        node.fail(put, 14, TIMED_OUT);
        FakeNode.Request again = node.expect(Method.TXN);
        assertEquals(put.record().id(), again.record().id());
        node.reply(again, FIRST);
        node.fail(expectDeletion(), 7, "etcdserver: permission denied");
        node.reply(expectDeletion(), FIRST);
        letIn();
        assertTrue(next.join().isHeld());
        assertEquals(Optional.empty(), client.tryLock("name", lease).join());
        lease.revoke();
        next.join().lost().join();
        assertFalse(next.join().isHeld());
    }

    private FakeNode.Request expectDeletion() {
        FakeNode.Request request = node.expect(Method.TXN);
        TxnRequest txn = request.record().parse(TxnRequest.parser());
        assertEquals(Txn.when(Cmp.createRevision(Keys.of("name/2a")).equalTo(5)).then(Op.delete(Keys.of("name/2a")))
                .build(), txn);
        return request;
    }

    @Test
    void keyThatAnotherContenderHasPutIsNotAdopted() {
        CompletableFuture<Lock> lock = client.lock("name", lease());
        node.reply(node.expect(Method.TXN), FIRST.toBuilder().setSucceeded(false).build());
        failure(RefusedException.class, lock);
    }

    @Test
    void renewalsHaveTheirOwnConnection() {
        CompletableFuture<?> renewed = client.keepAlive(42);
        FakeNode.Request renewal = node.expect(Method.LEASE_KEEP_ALIVE);
        node.reply(renewal, LeaseKeepAliveResponse.getDefaultInstance());
        renewed.join();
        client.get("k");
        assertFalse(Arrays.equals(renewal.peer(), node.expect(Method.RANGE).peer()));
    }
}
