package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.Compare;
import java.util.concurrent.CompletableFuture;

/**
 * A held lock. It excludes the holders of the same name in every kvorum binding and in etcd's clients.
 *
 * <p>A paused process cannot notice in time that it has lost a lock. Make writes conditional on {@link #held}, or let
 * the protected resource reject a {@link #token} below one that it has seen.
 */
public sealed class Lock implements AutoCloseable permits Leadership {
    final QueueEntry entry;

    Lock(QueueEntry entry) {
        this.entry = entry;
    }

    /** The fencing token, which increases from holder to holder. */
    public long token() {
        return entry.revision;
    }

    /** The holder's key within its namespace, which exists as long as the lock is held. */
    public ByteString key() {
        return entry.contender.namespace().strip(entry.key);
    }

    /** A comparison that holds while the lock is held, for {@link Txn#when} in the same namespace. */
    public Compare held() {
        return Cmp.createRevision(Keys.of(key())).equalTo(token());
    }

    /** Whether the lock is neither released nor known to be lost. */
    public boolean isHeld() {
        return entry.isHeld();
    }

    /** Completes when the lease is lost or the key is deleted, but not after a release. */
    public CompletableFuture<Void> lost() {
        return entry.loss.future();
    }

    /** Releases the lock. If that fails, the client goes on trying in the background. */
    public CompletableFuture<Void> release() {
        return entry.core.loop.start(entry::leave);
    }

    /** Releases the lock and waits for that. It does nothing if the lock was lost or released before. */
    @Override
    public void close() {
        if (!entry.ended.isDone()) {
            Errors.join(release());
        }
    }
}
