package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.RangeResponse;
import java.time.Duration;
import java.util.Collections;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;

/**
 * Service discovery: instances register their address, and clients list the live ones. An instance is a leased key,
 * which consists of the {@link #prefix} and the address. Every kvorum client uses the same keys.
 */
public final class Service {
    static final ByteString ROOT = ByteString.copyFromUtf8("services/");
    private static final Duration TTL = Duration.ofSeconds(10);

    private final Client client;
    private final ByteString prefix;

    Service(Client client, ByteString name, ByteString root) {
        this.client = client;
        prefix = Objects.requireNonNull(root, "root").concat(Objects.requireNonNull(name, "name"))
                .concat(ByteString.copyFromUtf8("/"));
    }

    /** The root, the name and a slash. */
    public ByteString prefix() {
        return prefix;
    }

    /**
     * Registers an instance until it or the client is closed. If its process dies, it disappears after {@code ttl},
     * which is in whole seconds. Instances with the same address share the key, which has the metadata of the latest.
     */
    public CompletableFuture<Instance> register(ByteString address, ByteString metadata, Duration ttl) {
        ByteString key = prefix.concat(Objects.requireNonNull(address, "address"));
        Registration registration = new Registration(client.core, client.namespace.add(Keys.of(key)),
                Objects.requireNonNull(metadata, "metadata"), Arguments.seconds("ttl", ttl), client.timeoutNanos);
        return client.core.loop.start(registration::start, done -> new Instance(registration, key),
                done -> registration.end());
    }

    public CompletableFuture<Instance> register(String address, String metadata, Duration ttl) {
        return register(Arguments.utf8("address", address), Arguments.utf8("metadata", metadata), ttl);
    }

    /** Registers an instance with a TTL of 10 seconds. */
    public CompletableFuture<Instance> register(String address, String metadata) {
        return register(address, metadata, TTL);
    }

    /** Registers an instance with empty metadata and a TTL of 10 seconds. */
    public CompletableFuture<Instance> register(String address) {
        return register(address, "");
    }

    /** Reads the address and the metadata of every live instance. */
    public CompletableFuture<Map<ByteString, ByteString>> instances() {
        return client.call(Method.RANGE, client.namespace.add(Keys.prefix(prefix)).rangeRequest().build(),
                RangeResponse.parser(), this::instancesOf);
    }

    private Map<ByteString, ByteString> instancesOf(RangeResponse found) {
        ViewState state = ViewState.of(prefix, client.namespace.strip(found).getKvsList().iterator(),
                found.getHeader().getRevision());
        return Collections.unmodifiableMap(state.keys());
    }

    /** A view from the address of each live instance to its metadata. */
    public CompletableFuture<View> view() {
        return client.view(prefix);
    }
}
