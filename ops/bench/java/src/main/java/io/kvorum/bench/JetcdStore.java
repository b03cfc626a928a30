package io.kvorum.bench;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.ClientBuilder;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.File;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import javax.net.ssl.SSLException;

/** jetcd, with its defaults. */
final class JetcdStore implements Store {
    private static final GetOption AS_PREFIX = GetOption.builder().isPrefix(true).build();

    private final Client client;
    private final KV kv;
    private final List<ByteSequence> keys;
    private final List<ByteSequence> values;
    private final ByteSequence prefix;
    private final WatchOption history;
    private final int prefixKeys;
    private final int valueBytes;

    JetcdStore(Spec spec, List<byte[]> keys, List<byte[]> values) throws SSLException {
        ClientBuilder builder = Client.builder().endpoints(spec.text("endpoints").split(","));
        String secrets = spec.text("secrets");
        if (!secrets.isEmpty()) {
            builder.sslContext(tls -> tls.trustManager(new File(secrets, "ca.pem"))).authority("127.0.0.1");
        }
        this.client = builder.build();
        this.kv = client.getKVClient();
        this.keys = keys.stream().map(ByteSequence::from).toList();
        this.values = values.stream().map(ByteSequence::from).toList();
        this.prefix = ByteSequence.from(spec.text("prefix"), StandardCharsets.UTF_8);
        this.history = WatchOption.builder().isPrefix(true).withRevision(spec.number("revision")).build();
        this.prefixKeys = spec.number("prefix_keys");
        this.valueBytes = spec.number("value_bytes");
    }

    @Override
    public CompletableFuture<Long> get(int key) {
        return kv.get(keys.get(key)).thenApply(found -> countRight(found.getKvs().stream()));
    }

    @Override
    public CompletableFuture<Long> range() {
        return kv.get(prefix, AS_PREFIX).thenApply(found -> countRight(found.getKvs().stream()));
    }

    @Override
    public CompletableFuture<Long> watch() {
        Replay replay = new Replay(prefixKeys);
        Watch.Watcher watcher = client.getWatchClient().watch(prefix, history, response -> {
            List<WatchEvent> events = response.getEvents();
            replay.add(events.size(), countRight(events.stream().map(WatchEvent::getKeyValue)));
        }, (Throwable error) -> replay.done.completeExceptionally(error));
        return replay.done.whenComplete((_, _) -> watcher.close());
    }

    @Override
    public CompletableFuture<Long> put(int key) {
        return kv.put(keys.get(key), values.get(key))
                .thenApply(response -> response.getHeader().getRevision() > 0 ? 1L : 0L);
    }

    private long countRight(Stream<KeyValue> pairs) {
        return pairs.filter(pair -> pair.getValue().size() == valueBytes && pair.getValue().startsWith(pair.getKey()))
                .count();
    }

    @Override
    public void close() {
        client.close();
    }
}
