package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.Compare;
import io.kvorum.proto.Event;
import io.kvorum.proto.KeyValue;
import io.kvorum.proto.PutRequest;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.TxnRequest;
import io.kvorum.proto.TxnResponse;
import io.kvorum.proto.WatchCreateRequest;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/**
 * A place in the queue of a lock or an election: the key {@code name/LEASE}. The key with the
 * lowest create revision is first (docs/internals/protocol.md, "Locks and elections"). All of this runs on the I/O
 * thread.
 *
 * <p>An entry waits for the deletion of the key before it. One transaction reads that key and checks the entry's own,
 * so an entry whose lease has ended never becomes first. Every step is safe to repeat. The entry must join within the
 * client's timeout, and then repeats its steps for as long as the lease lives. It also watches its own key, to notice
 * its loss at once.
 *
 * <p>It leaves by revoking its own lease, or on the application's lease by deleting its key. The deletion waits for the
 * outcome of the put, which could otherwise overtake it and leave a key without an owner.
 *
 * <p>Another process may write the same key with the application's lease. So after a lost response, the key counts as
 * the entry's only if it has the value of the put.
 */
final class QueueEntry {
    private static final long RETRY_NANOS = 100 * Loop.MILLISECOND;

    final Core core;
    final Contender contender;
    final Loss loss;
    /** Completes when the entry is lost or starts to leave. */
    final CompletableFuture<Void> ended = new CompletableFuture<>();
    Lease lease;
    ByteString key;
    long revision;

    private final ByteString value;
    private final boolean waits;
    private final CompletableFuture<QueueEntry> first = new CompletableFuture<>();
    private final Set<Watcher> watchers = new HashSet<>();
    /** The entries with the same key, which wait until this one has none. */
    private final Set<QueueEntry> successors = new LinkedHashSet<>();
    private CompletableFuture<Lease> granted;
    /** The latest attempt to put the key, or null. */
    private Call<TxnResponse> put;
    /** Completes once {@code revision} and {@code putInDoubt} have the outcome of that attempt. */
    private CompletableFuture<Void> putRecorded;
    private boolean putInDoubt;
    private boolean sawHolder;
    /** Runs until the entry has a place in the queue: its key, or a turn after an entry with that key. */
    private Loop.Timer joinLimit;
    /** Why the entry was lost. It is recorded before leaving revokes the entry's own lease. */
    private volatile KvorumException lossError;
    private Removal deletion;

    /** Unless it {@code waits}, the entry gives up if another is before it. */
    QueueEntry(Contender contender, ByteString value, boolean waits) {
        this.contender = contender;
        this.value = value;
        this.waits = waits;
        core = contender.core();
        loss = new Loss(core.loop);
    }

    /** The error of a wait whose lease or key has ended. For any thread. */
    KvorumException lostWhileWaiting() {
        if (lossError != null) {
            return lossError;
        }
        return new RefusedException(Errors.NOT_FOUND, lease.isAlive()
                ? "the key " + key.toStringUtf8() + " is gone: its lease has ended, or it was deleted"
                : lease.describeEnd());
    }

    /** Joins the queue, and completes when the entry is first, or with null. Cancelling the result leaves it. */
    CompletableFuture<QueueEntry> acquire(long limitNanos) {
        Loop.Timer limit = core.loop.after(limitNanos, () -> giveUp(timeIsUp()));
        granted = ownsLease() ? Lease.grant(core, contender.ttlSeconds(), contender.timeoutNanos())
                : CompletableFuture.completedFuture(contender.lease());
        granted.whenComplete((given, error) -> {
            if (error == null) {
                lease = given;
                key = contender.queue().key().concat(ByteString.copyFromUtf8(Long.toHexString(lease.id())));
                lease.entries.add(this);
                joinLimit = core.loop.after(contender.timeoutNanos(), () -> giveUp(noAnswer()));
                join();
            } else if (!granted.isCancelled()) {
                // A lease that may have been granted has no key, so the attempt had no effect on the queue.
                giveUp(error instanceof AmbiguousException unknown
                        ? new UnavailableException(unknown.code(), "cannot grant a lease: " + unknown.getMessage())
                        : error);
            }
        });
        first.whenComplete((same, error) -> {
            limit.cancel();
            if (first.isCancelled()) {
                leave();
            }
        });
        return first;
    }

    /** The end of {@code maxWait} says that the lock is taken, so an outage must look different. */
    private UnavailableException timeIsUp() {
        QueueEntry user = key == null ? null : core.entries.get(key);
        if (sawHolder || user != null && user.knowsHolder()) {
            return new UnavailableException(Errors.DEADLINE_EXCEEDED, "deadline exceeded while waiting in the queue");
        }
        return noAnswer();
    }

    private UnavailableException noAnswer() {
        KvorumException cause = core.calls.obstacle;
        return new UnavailableException(waits ? Errors.UNAVAILABLE : Errors.DEADLINE_EXCEEDED,
                "the cluster did not answer in time" + (cause == null ? "" : " (" + cause.getMessage() + ")"));
    }

    /** From now on, this entry and its successors wait through an outage. */
    private void markQueued() {
        joinLimit.cancel();
        successors.forEach(QueueEntry::markQueued);
    }

    /** Whether this entry has the lock or waits for a holder. Its successors do not ask the cluster themselves. */
    private boolean knowsHolder() {
        return !ended.isDone() && (sawHolder || first.isDone());
    }

    private boolean ownsLease() {
        return contender.lease() == null;
    }

    /** For any thread, once the entry is first. */
    boolean isHeld() {
        return !ended.isDone() && lease.isAlive();
    }

    /** Holds while the key exists. */
    Compare exists() {
        return Cmp.createRevision(Keys.of(key)).equalTo(revision);
    }

    private void join() {
        if (lease.ended.isDone()) {
            lose();
            return;
        }
        QueueEntry other = core.entries.putIfAbsent(key, this);
        if (other == null) {
            putKey();
        } else if (waits || other.ended.isDone()) {
            sawHolder |= other.knowsHolder();
            other.successors.add(this);
            if (other.revision != 0 && !other.ended.isDone()) {
                markQueued();
            }
        } else {
            giveUp(null);
        }
    }

    /** The call has no deadline, so that its session resends it until the outcome is known. */
    private void putKey() {
        if (ended.isDone()) {
            return;
        }
        Keys own = Keys.of(key);
        TxnRequest request = Txn.when(Cmp.createRevision(own).equalTo(0))
                .then(Op.put(PutRequest.newBuilder().setKey(key).setValue(value).setLease(lease.id()).build()))
                .otherwise(Op.get(own)).build();
        putRecorded = new CompletableFuture<>();
        put = core.calls.call(Method.TXN, request, TxnResponse.parser(), Arguments.FOREVER_NANOS);
        put.whenComplete((joined, error) -> {
            putInDoubt |= error instanceof AmbiguousException;
            if (error == null && joined.getSucceeded()) {
                revision = joined.getHeader().getRevision();
            } else if (error == null && putInDoubt) {
                KeyValue found = joined.getResponses(0).getResponseRange().getKvs(0);
                revision = found.getValue().equals(value) ? found.getCreateRevision() : 0;
            }
            putRecorded.complete(null);
            if (ended.isDone()) {
                return;
            }
            if (error != null) {
                retry((KvorumException) error, this::putKey);
            } else if (revision == 0) {
                giveUp(waits ? new RefusedException(Errors.FAILED_PRECONDITION,
                        "another contender uses the same lease for this name") : null);
            } else {
                markQueued();
                onDeletion(key, joined, this::guard);
                advance();
            }
        });
    }

    private void advance() {
        RangeRequest before = contender.queue().rangeRequest().setMaxCreateRevision(revision - 1).setLimit(1)
                .setKeysOnly(true).setSortTarget(RangeRequest.SortTarget.CREATE)
                .setSortOrder(RangeRequest.SortOrder.DESCEND).build();
        run(Txn.when(exists()).then(Op.get(before)), found -> {
            if (!found.getSucceeded() || !lease.isAlive()) {
                lose();
            } else if (found.getResponses(0).getResponseRange().getKvsCount() == 0) {
                first.complete(this);
            } else if (!waits) {
                giveUp(null);
            } else {
                sawHolder = true;
                onDeletion(found.getResponses(0).getResponseRange().getKvs(0).getKey(), found, this::advance);
            }
        });
    }

    private void guard() {
        run(Txn.when(exists()), found -> {
            if (found.getSucceeded()) {
                onDeletion(key, found, this::guard);
            } else {
                lose();
            }
        });
    }

    private void run(Txn txn, Consumer<TxnResponse> next) {
        if (ended.isDone()) {
            return;
        }
        TxnRequest request = txn.build();
        core.calls.call(Txn.methodOf(request), request, TxnResponse.parser(), Calls.INTERNAL_TIMEOUT_NANOS)
                .whenComplete((response, error) -> {
                    if (ended.isDone()) {
                        return;
                    }
                    if (error == null) {
                        next.accept(response);
                    } else {
                        retry((KvorumException) error, () -> run(txn, next));
                    }
                });
    }

    /** Runs {@code next} when the key is deleted after the response's revision, or if that cannot be told. */
    private void onDeletion(ByteString watched, TxnResponse since, Runnable next) {
        WatchCreateRequest request = Keys.of(watched).watchRequest().addFilters(WatchCreateRequest.FilterType.NOPUT)
                .setStartRevision(since.getHeader().getRevision() + 1).build();
        var sink = new Watcher.Sink() {
            private final Watcher watcher = new Watcher(request, this);

            @Override
            public boolean deliver(List<Event> events, int bytes) {
                watchers.remove(watcher);
                core.watches.remove(watcher);
                next.run();
                return true;
            }

            @Override
            public void fail(KvorumException error) {
                watchers.remove(watcher);
                retry(error, next);
            }
        };
        watchers.add(sink.watcher);
        core.watches.add(sink.watcher, Arguments.FOREVER_NANOS);
    }

    /** A holder keeps its place whatever the error, because its lease decides. A waiter reports what will not pass. */
    private void retry(KvorumException error, Runnable step) {
        boolean lasting = error instanceof RefusedException && !(error instanceof CompactedException)
                || error.code() == Errors.RESOURCE_EXHAUSTED;
        if (lasting && !first.isDone()) {
            giveUp(error);
        } else if (error.getMessage().contains(Errors.OTHER_CLUSTER)) {
            lose();
        } else {
            core.loop.after(lasting ? Calls.INTERNAL_TIMEOUT_NANOS : RETRY_NANOS, step);
        }
    }

    /** The key or the lease has ended. */
    void lose() {
        if (!ended.isDone()) {
            lossError = core.calls.isClosed() ? Errors.closed() : lostWhileWaiting();
            first.completeExceptionally(lossError);
            leave();
            loss.report();
        } else if (lease.ended.isDone()) {
            vacate();
        }
    }

    /** Leaves the queue, and then reports the reason, or null. It waits only briefly, since leaving goes on. */
    private void giveUp(Throwable reason) {
        if (!ended.isDone()) {
            Runnable report = reason == null ? () -> first.complete(null) : () -> first.completeExceptionally(reason);
            leave().whenComplete((nothing, error) -> report.run());
            core.loop.after(Loop.SECOND, report);
        }
    }

    /** Releases the lock or stops waiting. If the result is a failure, that goes on in the background. */
    CompletableFuture<Void> leave() {
        if (ended.complete(null)) {
            granted.cancel(false);
            if (joinLimit != null) {
                joinLimit.cancel();
            }
            watchers.forEach(core.watches::remove);
        }
        if (lease == null) {
            return CompletableFuture.completedFuture(null);
        }
        if (ownsLease() || lease.ended.isDone() || put == null) {
            CompletableFuture<Void> left = ownsLease() ? lease.end() : CompletableFuture.completedFuture(null);
            vacate();
            return left;
        }
        if (deletion == null) {
            deletion = new Removal(core, this::deleteKey, error -> !lease.ended.isDone());
        }
        return deletion.attempt();
    }

    private CompletableFuture<?> deleteKey() {
        return putRecorded.thenCompose(nothing -> {
            if (revision == 0 && !putInDoubt || lease.ended.isDone()) {
                return CompletableFuture.completedFuture(null);
            }
            Compare isOwn = revision == 0 ? Cmp.value(Keys.of(key)).equalTo(value) : exists();
            Txn txn = Txn.when(isOwn).then(Op.delete(Keys.of(key)));
            return core.calls.call(Method.TXN, txn.build(), TxnResponse.parser(), contender.timeoutNanos());
        }).thenRun(this::vacate);
    }

    /** The key is gone, or goes with its lease. */
    private void vacate() {
        lease.entries.remove(this);
        if (put != null) {
            put.cancel(false);
        }
        QueueEntry user = core.entries.get(key);
        if (user == this) {
            core.entries.remove(key);
            List<QueueEntry> next = List.copyOf(successors);
            successors.clear();
            next.stream().filter(entry -> !entry.ended.isDone()).forEach(QueueEntry::join);
        } else if (user != null) {
            user.successors.remove(this);
        }
    }
}
