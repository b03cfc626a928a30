package io.kvorum.bench;

import com.google.protobuf.ByteString;
import io.kvorum.Client;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** kvorum's Java client, with its defaults. */
final class KvorumStore implements Store {
    private final Client client;
    private final List<ByteString> keys;
    private final List<ByteString> values;

    KvorumStore(String endpoints, List<String> keys, List<byte[]> values) {
        this.client = Client.connect(endpoints);
        this.keys = keys.stream().map(ByteString::copyFromUtf8).toList();
        this.values = values.stream().map(ByteString::copyFrom).toList();
    }

    @Override
    public CompletableFuture<Boolean> put(int key) {
        return client.put(keys.get(key), values.get(key))
                .thenApply(response -> response.getHeader().getRevision() > 0);
    }

    @Override
    public CompletableFuture<Boolean> get(int key) {
        return client.get(keys.get(key))
                .thenApply(found -> found.isPresent() && found.get().getValue().equals(values.get(key)));
    }

    @Override
    public void close() {
        client.close();
    }
}
