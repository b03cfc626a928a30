package io.kvorum;

import com.google.protobuf.ByteString;
import com.google.protobuf.MessageLite;
import com.google.protobuf.Parser;
import io.kvorum.proto.CompactionRequest;
import io.kvorum.proto.CompactionResponse;
import io.kvorum.proto.DeleteRangeRequest;
import io.kvorum.proto.DeleteRangeResponse;
import io.kvorum.proto.KeyValue;
import io.kvorum.proto.LeaseGrantRequest;
import io.kvorum.proto.LeaseGrantResponse;
import io.kvorum.proto.LeaseKeepAliveRequest;
import io.kvorum.proto.LeaseKeepAliveResponse;
import io.kvorum.proto.LeaseRevokeRequest;
import io.kvorum.proto.LeaseRevokeResponse;
import io.kvorum.proto.LeaseTimeToLiveRequest;
import io.kvorum.proto.LeaseTimeToLiveResponse;
import io.kvorum.proto.MemberListRequest;
import io.kvorum.proto.MemberListResponse;
import io.kvorum.proto.PutRequest;
import io.kvorum.proto.PutResponse;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.StatusRequest;
import io.kvorum.proto.StatusResponse;
import io.kvorum.proto.TxnResponse;
import io.kvorum.proto.WatchCreateRequest;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.Stream;

/**
 * A client of a kvorum cluster. It is thread-safe, and one is enough for a process: concurrent calls share batches.
 *
 * <p>Futures fail with a {@link KvorumException}. They complete on a callback thread, so their callbacks may block.
 * Cancelling one stops its retries, but a write that was sent may still be applied. Calls in flight are not ordered.
 */
public final class Client implements AutoCloseable {
    final Core core;
    final long timeoutNanos;
    final Namespace namespace;
    private final boolean closesCore;

    Client(Core core, long timeoutNanos, Namespace namespace, boolean closesCore) {
        this.core = core;
        this.timeoutNanos = timeoutNanos;
        this.namespace = namespace;
        this.closesCore = closesCore;
    }

    /** A client with the default settings. See {@link #builder}. */
    public static Client connect(String... endpoints) {
        return builder(endpoints).build();
    }

    /** Each argument is the {@code host:port} of a request port, or several with commas between them. */
    public static ClientBuilder builder(String... endpoints) {
        return new ClientBuilder(endpoints);
    }

    /** A client whose calls have another deadline. It is cheap. Closing either closes both. */
    public Client withTimeout(Duration timeout) {
        return new Client(core, Arguments.nanos("timeout", timeout), namespace, closesCore);
    }

    /**
     * A client that adds the prefix to all keys and names, and strips it from results. It is cheap, namespaces
     * nest, and closing one does nothing. Users, roles and their permissions are not affected.
     */
    public Client namespace(ByteString prefix) {
        return new Client(core, timeoutNanos, namespace.nested(Objects.requireNonNull(prefix, "prefix")), false);
    }

    public Client namespace(String prefix) {
        return namespace(Arguments.utf8("prefix", prefix));
    }

    /**
     * Whether a member with a quorum serves this client. It turns false within about 5 s of an outage, also if the
     * client is idle, and true again by itself. It never waits. An unused client begins to connect.
     */
    public boolean isConnected() {
        return core.health.ask().isConnected();
    }

    /**
     * Calls the listener for each change of {@link #isConnected} until the client is closed, on a callback thread. It
     * gets true and false in turn, and first true: at once, if the client is connected. Its exceptions are logged. An
     * unused client begins to connect.
     *
     * @return what removes the listener
     */
    public Runnable onConnectionChange(Consumer<Boolean> listener) {
        Objects.requireNonNull(listener, "listener");
        return core.health.ask().listen(listener);
    }

    /** Reads one key. */
    public CompletableFuture<Optional<KeyValue>> get(ByteString key) {
        return call(Method.RANGE, namespace.add(Keys.of(key)).rangeRequest().build(), RangeResponse.parser(),
                found -> found.getKvsCount() == 0 ? Optional.empty() : Optional.of(namespace.strip(found.getKvs(0))));
    }

    public CompletableFuture<Optional<KeyValue>> get(String key) {
        return get(Arguments.utf8("key", key));
    }

    /** Reads keys in one response. {@link Keys#rangeRequest} starts a request with options. */
    public CompletableFuture<RangeResponse> range(RangeRequest request) {
        return call(Method.RANGE, namespace.add(Objects.requireNonNull(request, "request")),
                RangeResponse.parser(), namespace::strip);
    }

    public CompletableFuture<RangeResponse> range(Keys keys) {
        return range(keys.rangeRequest().build());
    }

    /**
     * Reads a range of any size in key order and with bounded memory, at one revision (0: the current one). This method
     * and the stream block, and throw a {@link KvorumException}. The deadline applies to each part. Close the stream
     * unless you read it to its end.
     */
    public Stream<KeyValue> stream(Keys keys, long revision) {
        long fixed = Arguments.revision(revision);
        if (fixed == 0) {
            // Only the last part has the revision, which is too late to continue at another member.
            ByteString first = keys.key().isEmpty() && !keys.end().isEmpty() ? Keys.ZERO : keys.key();
            fixed = Errors.join(range(Keys.of(first).rangeRequest().setCountOnly(true).build()))
                    .getHeader().getRevision();
        }
        return RangeStream.open(core, namespace.add(keys).rangeRequest().setRevision(fixed).build(), timeoutNanos)
                .map(namespace::strip);
    }

    public Stream<KeyValue> stream(Keys keys) {
        return stream(keys, 0);
    }

    public CompletableFuture<PutResponse> put(PutRequest request) {
        return call(Method.PUT, namespace.add(Objects.requireNonNull(request, "request")),
                PutResponse.parser(), namespace::strip);
    }

    public CompletableFuture<PutResponse> put(ByteString key, ByteString value) {
        return put(PutRequest.newBuilder().setKey(Objects.requireNonNull(key, "key"))
                .setValue(Objects.requireNonNull(value, "value")).build());
    }

    public CompletableFuture<PutResponse> put(String key, String value) {
        return put(Op.putRequest(key, value).build());
    }

    /** Puts a key that is deleted when the lease ends. */
    public CompletableFuture<PutResponse> put(String key, String value, Lease lease) {
        return put(Op.putRequest(key, value).setLease(lease.id()).build());
    }

    public CompletableFuture<DeleteRangeResponse> delete(DeleteRangeRequest request) {
        return call(Method.DELETE_RANGE, namespace.add(Objects.requireNonNull(request, "request")),
                DeleteRangeResponse.parser(), namespace::strip);
    }

    public CompletableFuture<DeleteRangeResponse> delete(Keys keys) {
        return delete(keys.deleteRequest().build());
    }

    public CompletableFuture<DeleteRangeResponse> delete(String key) {
        return delete(Keys.of(key));
    }

    public CompletableFuture<TxnResponse> txn(Txn txn) {
        return call(Txn.methodOf(txn.build()), namespace.add(txn.build()), TxnResponse.parser(), namespace::strip);
    }

    /**
     * Changes several keys atomically, and returns the function's result. The function reads and writes through its
     * argument, and runs again if a key that it has read changes before the commit. If it throws, nothing is written.
     *
     * <p>This method blocks, and runs the function on the calling thread. The client's timeout covers all runs. An
     * interrupt ends it with a {@link java.util.concurrent.CancellationException}. Only after that or an
     * {@link AmbiguousException} may the update have been applied, at most once.
     */
    public <T> T update(Function<? super Update, ? extends T> function) {
        return Update.run(this, function);
    }

    /** Discards the history before the revision. */
    public CompletableFuture<CompactionResponse> compact(long revision) {
        return call(Method.COMPACT, CompactionRequest.newBuilder().setRevision(revision).build(),
                CompactionResponse.parser());
    }

    /** Starts a watch, and completes once a member has created it. {@link Keys#watchRequest} starts a request. */
    public CompletableFuture<Watch> watch(WatchCreateRequest request, WatchListener listener) {
        Arguments.revision(Objects.requireNonNull(request, "request").getStartRevision());
        Objects.requireNonNull(listener, "listener");
        return core.loop.start(() -> Watch.start(core, namespace.add(request), List.of(), namespace, listener,
                timeoutNanos), watch -> watch, Watch::close);
    }

    /** Watches the changes from now on. */
    public CompletableFuture<Watch> watch(Keys keys, WatchListener listener) {
        return watch(keys.watchRequest().build(), listener);
    }

    /** Grants a lease and keeps it alive. The TTL is in whole seconds. */
    public CompletableFuture<Lease> lease(Duration ttl) {
        long seconds = Arguments.seconds("ttl", ttl);
        return core.loop.start(() -> Lease.grant(core, seconds, timeoutNanos), lease -> lease, Lease::end);
    }

    /** Grants a lease that is not renewed. */
    public CompletableFuture<LeaseGrantResponse> grant(Duration ttl) {
        return call(Method.LEASE_GRANT, LeaseGrantRequest.newBuilder().setTTL(Arguments.seconds("ttl", ttl)).build(),
                LeaseGrantResponse.parser());
    }

    /** Renews a lease once. The response's TTL is 0 if the lease has ended. */
    public CompletableFuture<LeaseKeepAliveResponse> keepAlive(long lease) {
        return core.loop.start(() -> core.renewals.call(Method.LEASE_KEEP_ALIVE,
                LeaseKeepAliveRequest.newBuilder().setID(lease).build(), LeaseKeepAliveResponse.parser(),
                timeoutNanos));
    }

    public CompletableFuture<LeaseRevokeResponse> revoke(long lease) {
        return call(Method.LEASE_REVOKE, LeaseRevokeRequest.newBuilder().setID(lease).build(),
                LeaseRevokeResponse.parser());
    }

    /** The remaining TTL of a lease, which is -1 if it has ended, and its keys. */
    public CompletableFuture<LeaseTimeToLiveResponse> timeToLive(long lease) {
        return call(Method.LEASE_TIME_TO_LIVE, LeaseTimeToLiveRequest.newBuilder().setID(lease).setKeys(true).build(),
                LeaseTimeToLiveResponse.parser(), namespace::strip);
    }

    /**
     * Waits for a lock, in the order of arrival. The lock is not reentrant. If the holder dies, it is released after
     * {@code ttl}. The future fails with an {@link UnavailableException} after {@code maxWait}, and with a
     * {@link RefusedException} if the waiter's lease is lost. Cancelling it leaves the queue. So does giving it up,
     * as with a {@code get} that times out, unless a thread waits for it again within {@code ttl}.
     */
    public CompletableFuture<Lock> lock(ByteString name, Duration ttl, Duration maxWait) {
        return Contender.of(this, Contender.queueOf(this, name), ttl).awaitLock(maxWait);
    }

    public CompletableFuture<Lock> lock(String name, Duration ttl, Duration maxWait) {
        return lock(Arguments.utf8("name", name), ttl, maxWait);
    }

    /** Waits for a lock without a time limit. */
    public CompletableFuture<Lock> lock(String name, Duration ttl) {
        return lock(name, ttl, Arguments.FOREVER);
    }

    /**
     * Waits for a lock on a lease of this client. The lock is lost when the lease ends, and releasing it leaves the
     * lease alive. Contenders that share a lease exclude each other like any others.
     */
    public CompletableFuture<Lock> lock(ByteString name, Lease lease, Duration maxWait) {
        return Contender.of(this, Contender.queueOf(this, name), lease).awaitLock(maxWait);
    }

    public CompletableFuture<Lock> lock(String name, Lease lease, Duration maxWait) {
        return lock(Arguments.utf8("name", name), lease, maxWait);
    }

    public CompletableFuture<Lock> lock(String name, Lease lease) {
        return lock(name, lease, Arguments.FOREVER);
    }

    /** Takes a lock if it is free. Otherwise the result is empty, and nothing stays in the queue. */
    public CompletableFuture<Optional<Lock>> tryLock(ByteString name, Duration ttl) {
        return tryLock(Contender.of(this, Contender.queueOf(this, name), ttl));
    }

    public CompletableFuture<Optional<Lock>> tryLock(String name, Duration ttl) {
        return tryLock(Arguments.utf8("name", name), ttl);
    }

    public CompletableFuture<Optional<Lock>> tryLock(ByteString name, Lease lease) {
        return tryLock(Contender.of(this, Contender.queueOf(this, name), lease));
    }

    public CompletableFuture<Optional<Lock>> tryLock(String name, Lease lease) {
        return tryLock(Arguments.utf8("name", name), lease);
    }

    private static CompletableFuture<Optional<Lock>> tryLock(Contender contender) {
        return contender.tryOnce(entry -> Optional.ofNullable(entry).map(Lock::new));
    }

    public Election election(ByteString name) {
        return new Election(this, name);
    }

    public Election election(String name) {
        return election(Arguments.utf8("name", name));
    }

    /** Reads the keys under a prefix, and completes with a view that follows them. An empty prefix is all keys. */
    public CompletableFuture<View> view(ByteString prefix) {
        return new ViewFollower(this, prefix).start();
    }

    public CompletableFuture<View> view(String prefix) {
        return view(Arguments.utf8("prefix", prefix));
    }

    /** A view with a listener, which gets every change after the first read. */
    public CompletableFuture<View> view(ByteString prefix, ViewListener listener) {
        ViewFollower follower = new ViewFollower(this, prefix);
        follower.view.onChange(listener);
        return follower.start();
    }

    public CompletableFuture<View> view(String prefix, ViewListener listener) {
        return view(Arguments.utf8("prefix", prefix), listener);
    }

    /** The service whose instances are the keys under {@code root}, {@code name} and a slash. */
    public Service service(ByteString name, ByteString root) {
        return new Service(this, name, root);
    }

    public Service service(String name, String root) {
        return service(Arguments.utf8("name", name), Arguments.utf8("root", root));
    }

    /** The service whose instances are the keys under {@code services/NAME/}. */
    public Service service(ByteString name) {
        return service(name, Service.ROOT);
    }

    public Service service(String name) {
        return service(Arguments.utf8("name", name));
    }

    /** Manages users and roles. */
    public Auth auth() {
        return new Auth(this);
    }

    public CompletableFuture<MemberListResponse> members() {
        return call(Method.MEMBER_LIST, MemberListRequest.newBuilder().setLinearizable(true).build(),
                MemberListResponse.parser());
    }

    /** The status of the member that the client is connected to. */
    public CompletableFuture<StatusResponse> status() {
        return call(Method.STATUS, StatusRequest.getDefaultInstance(), StatusResponse.parser());
    }

    /**
     * Ends all calls and watches, within about two seconds. Leases and locks that are still open count as lost, and
     * expire after their TTL. Later calls throw an {@link IllegalStateException}.
     */
    @Override
    public void close() {
        if (closesCore) {
            core.close();
        }
    }

    private <T> CompletableFuture<T> call(Method method, MessageLite request, Parser<T> parser) {
        return call(method, request, parser, response -> response);
    }

    <T, R> CompletableFuture<R> call(Method method, MessageLite request, Parser<T> parser, Function<T, R> convert) {
        Call<T> call = new Call<>(method, Objects.requireNonNull(request, "request"), parser);
        return core.loop.start(() -> core.calls.submit(call, timeoutNanos), convert, response -> { });
    }
}
