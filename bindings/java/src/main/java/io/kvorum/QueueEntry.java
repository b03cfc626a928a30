package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.Compare;
import io.kvorum.proto.Event;
import io.kvorum.proto.PutRequest;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.TxnRequest;
import io.kvorum.proto.TxnResponse;
import io.kvorum.proto.WatchCreateRequest;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/**
 * A place in the queue of a lock or an election: the key {@code name/LEASE}, with its own lease. The key with the
 * lowest create revision is first (docs/protocol.md, "Locks and elections"). All of this runs on the I/O thread.
 *
 * <p>An entry waits for the deletion of the key before it. One transaction reads that key and checks the entry's own,
 * so an entry whose lease has ended never becomes first. Every step is safe to repeat, and is repeated for as long as
 * the lease lives. The entry also watches its own key, to notice its loss at once.
 */
final class QueueEntry {
    private static final long RETRY_NANOS = 100 * Loop.MILLISECOND;

    final Core core;
    final long timeoutNanos;
    Lease lease;
    ByteString key;
    long revision;

    private final Keys queue;
    private final CompletableFuture<QueueEntry> first = new CompletableFuture<>();
    private final Set<Watcher> watchers = new HashSet<>();
    /** Why the entry gave up waiting, or null. */
    private Throwable failure;

    private QueueEntry(Core core, Keys queue, long timeoutNanos) {
        this.core = core;
        this.queue = queue;
        this.timeoutNanos = timeoutNanos;
    }

    static Keys queueOf(ByteString name) {
        if (name.isEmpty()) {
            throw new IllegalArgumentException("name must not be empty");
        }
        return Keys.prefix(name.concat(ByteString.copyFromUtf8("/")));
    }

    /** Joins the queue, and completes when the entry is first. Cancelling the result leaves the queue. */
    static CompletableFuture<QueueEntry> acquire(Core core, Keys queue, ByteString value, long ttlSeconds,
            long waitNanos, long timeoutNanos) {
        QueueEntry entry = new QueueEntry(core, queue, timeoutNanos);
        Loop.Timer limit = core.loop.after(waitNanos, () -> entry.abandon(
                new UnavailableException(Errors.DEADLINE_EXCEEDED, "deadline exceeded while waiting in the queue")));
        CompletableFuture<Lease> granted = Lease.grant(core, ttlSeconds, timeoutNanos);
        granted.whenComplete((lease, error) -> {
            if (error == null) {
                entry.join(lease, value);
            } else {
                // A lease that may have been granted has no key, so the attempt had no effect on the queue.
                entry.abandon(error instanceof AmbiguousException unknown
                        ? new UnavailableException(unknown.code(), "cannot grant a lease: " + unknown.getMessage())
                        : error);
            }
        });
        entry.first.whenComplete((same, error) -> {
            limit.cancel();
            if (error != null) {
                granted.cancel(false);
                entry.abandon(error);
            }
        });
        return entry.first;
    }

    /** Holds while the key exists. */
    Compare exists() {
        return Cmp.createRevision(Keys.of(key)).equalTo(revision);
    }

    private void join(Lease granted, ByteString value) {
        lease = granted;
        key = queue.key().concat(ByteString.copyFromUtf8(Long.toHexString(lease.id())));
        lease.ended.thenRun(() -> {
            watchers.forEach(core.watches::remove);
            if (failure == null) {
                first.completeExceptionally(core.calls.isClosed() ? Errors.closed()
                        : new RefusedException(Errors.NOT_FOUND, "the lease or its key was lost while waiting"));
            }
        });
        Keys own = Keys.of(key);
        run(Txn.when(Cmp.createRevision(own).equalTo(0))
                .then(Op.put(PutRequest.newBuilder().setKey(key).setValue(value).setLease(lease.id()).build()))
                .otherwise(Op.get(own)), joined -> {
                    revision = joined.getSucceeded() ? joined.getHeader().getRevision()
                            : joined.getResponses(0).getResponseRange().getKvs(0).getCreateRevision();
                    onDeletion(key, joined, this::guard);
                    advance();
                });
    }

    private void advance() {
        RangeRequest before = queue.rangeRequest().setMaxCreateRevision(revision - 1).setLimit(1).setKeysOnly(true)
                .setSortTarget(RangeRequest.SortTarget.CREATE).setSortOrder(RangeRequest.SortOrder.DESCEND).build();
        run(Txn.when(exists()).then(Op.get(before)), found -> {
            if (!found.getSucceeded() || !lease.isAlive()) {
                lose();
            } else if (found.getResponses(0).getResponseRange().getKvsCount() == 0) {
                first.complete(this);
            } else {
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
        if (lease.ended.isDone()) {
            return;
        }
        TxnRequest request = txn.build();
        core.calls.call(Txn.methodOf(request), request, TxnResponse.parser(), Calls.INTERNAL_TIMEOUT_NANOS)
                .whenComplete((response, error) -> {
                    if (lease.ended.isDone()) {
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
            abandon(error);
        } else {
            core.loop.after(lasting ? Calls.INTERNAL_TIMEOUT_NANOS : RETRY_NANOS, step);
        }
    }

    private void lose() {
        lease.lose();
        lease.end();
    }

    /** Leaves the queue, and then reports why. It waits only briefly for that, since the lease expires anyway. */
    private void abandon(Throwable reason) {
        if (failure != null) {
            return;
        }
        failure = reason;
        if (lease == null) {
            first.completeExceptionally(reason);
        } else {
            lease.end().whenComplete((nothing, error) -> first.completeExceptionally(reason));
            core.loop.after(Loop.SECOND, () -> first.completeExceptionally(reason));
        }
    }
}
