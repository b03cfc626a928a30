package io.kvorum.bench;

import com.google.protobuf.ByteString;
import io.kvorum.Client;
import io.kvorum.ClientBuilder;
import io.kvorum.Keys;
import io.kvorum.KvorumException;
import io.kvorum.WatchListener;
import io.kvorum.proto.Event;
import io.kvorum.proto.KeyValue;
import io.kvorum.proto.WatchCreateRequest;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;

/** kvorum's Java client, with its defaults. */
final class KvorumStore implements Store {
    private final Client client;
    private final List<ByteString> keys;
    private final List<ByteString> values;
    private final Keys prefix;
    private final WatchCreateRequest history;
    private final int prefixKeys;
    private final int valueBytes;

    KvorumStore(Spec spec, List<byte[]> keys, List<byte[]> values) {
        ClientBuilder builder = Client.builder(spec.text("endpoints").split(","));
        String secrets = spec.text("secrets");
        if (!secrets.isEmpty()) {
            builder.curve(Path.of(secrets, "server.key"), Path.of(secrets, "client.key_secret"));
        }
        this.client = builder.build();
        this.keys = keys.stream().map(ByteString::copyFrom).toList();
        this.values = values.stream().map(ByteString::copyFrom).toList();
        this.prefix = Keys.prefix(spec.text("prefix"));
        this.history = prefix.watchRequest().setStartRevision(spec.number("revision")).build();
        this.prefixKeys = spec.number("prefix_keys");
        this.valueBytes = spec.number("value_bytes");
    }

    @Override
    public CompletableFuture<Long> get(int key) {
        return client.get(keys.get(key)).thenApply(found -> countRight(found.stream()));
    }

    @Override
    public CompletableFuture<Long> range() {
        return client.range(prefix).thenApply(found -> countRight(found.getKvsList().stream()));
    }

    @Override
    public CompletableFuture<Long> watch() {
        Replay replay = new Replay(prefixKeys);
        WatchListener listener = new WatchListener() {
            @Override
            public void onEvents(List<Event> events) {
                replay.add(events.size(), countRight(events.stream().map(Event::getKv)));
            }

            @Override
            public void onError(KvorumException error) {
                replay.done.completeExceptionally(error);
            }
        };
        return client.watch(history, listener).thenCompose(watch -> replay.done.whenComplete((_, _) -> watch.close()));
    }

    @Override
    public CompletableFuture<Long> put(int key) {
        return client.put(keys.get(key), values.get(key))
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
