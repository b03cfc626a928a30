package io.kvorum;

import com.google.protobuf.ByteString;
import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Function;

/**
 * The checked arguments of an attempt to get a lock or to lead.
 *
 * @param queue the keys of the queue, with the prefix of the namespace
 * @param lease the application's lease, or null for an own one of {@code ttlSeconds}
 */
record Contender(Core core, Namespace namespace, long timeoutNanos, Keys queue, Lease lease, long ttlSeconds) {
    static Keys queueOf(Client client, ByteString name) {
        if (Objects.requireNonNull(name, "name").isEmpty()) {
            throw new IllegalArgumentException("name must not be empty");
        }
        return client.namespace.add(Keys.prefix(name.concat(ByteString.copyFromUtf8("/"))));
    }

    static Contender of(Client client, Keys queue, Duration ttl) {
        return new Contender(client.core, client.namespace, client.timeoutNanos, queue, null,
                Arguments.seconds("ttl", ttl));
    }

    static Contender of(Client client, Keys queue, Lease lease) {
        if (Objects.requireNonNull(lease, "lease").core != client.core) {
            throw new IllegalArgumentException("the lease belongs to another client");
        }
        return new Contender(client.core, client.namespace, client.timeoutNanos, queue, lease,
                lease.ttl().toSeconds());
    }

    <R> CompletableFuture<R> await(ByteString value, Duration maxWait, Function<QueueEntry, R> convert) {
        return start(Objects.requireNonNull(value, "value"), Arguments.nanos("maxWait", maxWait), true, convert);
    }

    /** {@code convert} gets null if another contender is first. */
    <R> CompletableFuture<R> tryOnce(Function<QueueEntry, R> convert) {
        return start(lockValue(), timeoutNanos, false, convert);
    }

    CompletableFuture<Lock> awaitLock(Duration maxWait) {
        return await(lockValue(), maxWait, Lock::new);
    }

    /** Empty, or on the application's lease a random tag, by which {@link QueueEntry} recognizes its key. */
    private ByteString lockValue() {
        return lease == null ? ByteString.EMPTY
                : ByteString.copyFromUtf8(String.format("lock:%016x", ThreadLocalRandom.current().nextLong()));
    }

    private <R> CompletableFuture<R> start(ByteString value, long limitNanos, boolean waits,
            Function<QueueEntry, R> convert) {
        long deadline = core.loop.now() + limitNanos;
        return new Wait<R>(this, wait -> core.loop.start(wait.future, () -> {
            QueueEntry entry = new QueueEntry(this, value, waits);
            wait.use(entry);
            return entry.acquire(Math.max(0, deadline - core.loop.now()));
        }, entry -> {
            if (entry != null && !entry.isHeld()) {
                throw entry.lostWhileWaiting(); // The result has waited for a thread, or was held back.
            }
            return convert.apply(entry);
        }, entry -> {
            if (entry != null) {
                entry.leave();
            }
        })).start();
    }
}
