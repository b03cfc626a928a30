package io.kvorum.bench;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;

/** jetcd, with its defaults. */
final class JetcdStore implements Store {
    private final Client client;
    private final KV kv;
    private final List<ByteSequence> keys;
    private final List<ByteSequence> values;

    JetcdStore(String endpoints, List<String> keys, List<byte[]> values) {
        String[] urls = Stream.of(endpoints.split(",")).map(endpoint -> "http://" + endpoint).toArray(String[]::new);
        this.client = Client.builder().endpoints(urls).build();
        this.kv = client.getKVClient();
        this.keys = keys.stream().map(key -> ByteSequence.from(key, StandardCharsets.UTF_8)).toList();
        this.values = values.stream().map(ByteSequence::from).toList();
    }

    @Override
    public CompletableFuture<Boolean> put(int key) {
        return kv.put(keys.get(key), values.get(key))
                .thenApply(response -> response.getHeader().getRevision() > 0);
    }

    @Override
    public CompletableFuture<Boolean> get(int key) {
        return kv.get(keys.get(key))
                .thenApply(found -> found.getKvs().size() == 1
                        && found.getKvs().get(0).getValue().equals(values.get(key)));
    }

    @Override
    public void close() {
        client.close();
    }
}
