package io.kvorum;

import io.kvorum.proto.LeaseGrantRequest;
import io.kvorum.proto.LeaseGrantResponse;
import io.kvorum.proto.LeaseKeepAliveRequest;
import io.kvorum.proto.LeaseKeepAliveResponse;
import io.kvorum.proto.LeaseRevokeRequest;
import io.kvorum.proto.LeaseRevokeResponse;
import java.time.Duration;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;

/**
 * A lease that the client renews every third of its TTL, until it is closed or lost.
 *
 * <p>The TTL counts from before the last successful renewal was sent. So the client regards a lease as lost no later
 * than the cluster lets it expire.
 */
public final class Lease implements AutoCloseable {
    private static final long ATTEMPT_NANOS_MIN = 500 * Loop.MILLISECOND;
    private static final long ATTEMPT_NANOS_MAX = 2 * Loop.SECOND;
    private static final long RETRY_NANOS = 50 * Loop.MILLISECOND;

    /** Completes on the I/O thread when the lease is lost or its revocation starts. */
    final CompletableFuture<Void> ended = new CompletableFuture<>();
    final Core core;
    /** The locks and elections that end with the lease. */
    final Set<QueueEntry> entries = new LinkedHashSet<>();
    private final Loss loss;
    private final long id;
    private final Duration ttl;
    private final long ttlNanos;
    private final long timeoutNanos;
    private volatile long validUntil;
    private Loop.Timer expiry;
    private Loop.Timer renewal;
    private volatile Removal revocation;
    /** Whether the cluster has reported the end of the lease. */
    private volatile boolean isGone;
    /** The error of the latest renewal, or null. */
    private volatile Throwable renewalError;

    private Lease(Core core, LeaseGrantResponse granted, long timeoutNanos) {
        this.core = core;
        loss = new Loss(core.loop);
        this.timeoutNanos = timeoutNanos;
        id = granted.getID();
        ttl = Duration.ofSeconds(granted.getTTL());
        ttlNanos = Arguments.nanos("ttl", ttl);
    }

    /** Grants a lease and keeps it alive, on the I/O thread. If the result is cancelled, the lease is revoked. */
    static CompletableFuture<Lease> grant(Core core, long seconds, long timeoutNanos) {
        CompletableFuture<Lease> result = new CompletableFuture<>();
        long sentAt = core.loop.now();
        core.calls.call(Method.LEASE_GRANT, LeaseGrantRequest.newBuilder().setTTL(seconds).build(),
                LeaseGrantResponse.parser(), timeoutNanos)
                .thenCompose(granted -> new Lease(core, granted, timeoutNanos).begin(sentAt, sentAt + timeoutNanos))
                .whenComplete((lease, error) -> {
                    if (error != null) {
                        result.completeExceptionally(Errors.unwrap(error));
                    } else if (!result.complete(lease)) {
                        lease.end();
                    }
                });
        return result;
    }

    /** A grant that waited for a failover has used up its TTL by the client's count, so it is renewed first. */
    private CompletableFuture<Lease> begin(long sentAt, long deadline) {
        long now = core.loop.now();
        if (now - sentAt > ttlNanos / 3) {
            return keepAlive(deadline - now).thenCompose(response -> response.getTTL() > 0 ? begin(now, deadline)
                    : CompletableFuture.failedFuture(
                            new UnavailableException(Errors.UNAVAILABLE, "the lease expired before it was renewed")));
        }
        core.leases.add(this);
        core.renewals.link();
        renewed(sentAt);
        return CompletableFuture.completedFuture(this);
    }

    private Call<LeaseKeepAliveResponse> keepAlive(long nanos) {
        return core.renewals.call(Method.LEASE_KEEP_ALIVE, LeaseKeepAliveRequest.newBuilder().setID(id).build(),
                LeaseKeepAliveResponse.parser(), nanos);
    }

    private void renewed(long sentAt) {
        if (expiry != null) {
            expiry.cancel();
        }
        validUntil = sentAt + ttlNanos;
        long now = core.loop.now();
        expiry = core.loop.after(validUntil - now, this::lose);
        renewal = core.loop.after(sentAt + ttlNanos / 3 - now, () -> renew(0));
    }

    /** The first attempts are short, to leave a silent member in time. Later ones allow for a slow cluster. */
    private void renew(int failures) {
        long sentAt = core.loop.now();
        long patience = Math.max(ATTEMPT_NANOS_MIN, Math.min(ttlNanos / 6, ATTEMPT_NANOS_MAX));
        keepAlive(patience * (1 + failures / 2)).whenComplete((response, error) -> {
            if (ended.isDone()) {
                return;
            }
            renewalError = error;
            if (error != null) {
                long pause = error instanceof RefusedException ? patience : RETRY_NANOS;
                renewal = core.loop.after(pause, () -> renew(Math.min(failures + 1, 6)));
            } else if (response.getTTL() > 0 && isAlive()) {
                renewed(sentAt);
            } else {
                isGone = response.getTTL() <= 0;
                lose();
            }
        });
    }

    /** Says why the lease is no longer alive. For any thread. */
    String describeEnd() {
        String ended = "lease " + Long.toHexString(id) + " has ended";
        if (revocation != null) {
            return ended + ": it was revoked";
        }
        if (isGone) {
            return ended;
        }
        Throwable cause = renewalError;
        return ended + ": it was not renewed in time" + (cause == null ? "" : " (" + cause.getMessage() + ")");
    }

    void lose() {
        if (!ended.isDone()) {
            stop();
            loss.report();
        }
    }

    private void stop() {
        validUntil = 0;
        expiry.cancel();
        renewal.cancel();
        core.leases.remove(this);
        ended.complete(null);
        List.copyOf(entries).forEach(QueueEntry::lose);
    }

    /** Stops the renewals and revokes the lease, on the I/O thread. The result is that of the first attempt. */
    CompletableFuture<Void> end() {
        if (revocation == null) {
            revocation = new Removal(core, this::sendRevocation, error -> !(error instanceof RefusedException));
            stop();
        }
        return revocation.attempt();
    }

    private CompletableFuture<?> sendRevocation() {
        return core.calls.call(Method.LEASE_REVOKE, LeaseRevokeRequest.newBuilder().setID(id).build(),
                LeaseRevokeResponse.parser(), timeoutNanos).handle((response, error) -> {
                    if (error != null && !Errors.is(error, Errors.LEASE_NOT_FOUND)) {
                        throw new CompletionException(error);
                    }
                    return null;
                });
    }

    /** The ID, for {@code PutRequest.lease}. */
    public long id() {
        return id;
    }

    /** The granted TTL, which can be longer than the requested one. */
    public Duration ttl() {
        return ttl;
    }

    /** Whether the lease is neither lost nor closed. It can end at any moment after this returns. */
    public boolean isAlive() {
        return core.loop.now() < validUntil;
    }

    /**
     * Completes when the lease is lost: another client revoked it, no renewal succeeded for one TTL, or the client was
     * closed. It does not complete after {@link #revoke} or {@link #close}.
     */
    public CompletableFuture<Void> lost() {
        return loss.future();
    }

    /**
     * Stops renewing, and revokes the lease, which deletes its keys. It succeeds if the lease has ended already. If it
     * fails, the client goes on trying in the background.
     */
    public CompletableFuture<Void> revoke() {
        return core.loop.start(this::end);
    }

    /** Revokes the lease and waits for that. It does nothing if the lease was lost or revoked before. */
    @Override
    public void close() {
        if (!ended.isDone()) {
            Errors.join(revoke());
        }
    }
}
