package io.kvorum.bench;

import com.google.protobuf.ByteString;
import io.kvorum.Client;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** kvorum's Java client, with its defaults. */
final class KvorumStore implements Store {
    private final Client client;
    private final List<ByteString> keys;
    private final ByteString value;

    KvorumStore(String endpoints, List<String> keys, byte[] value) {
        this.client = Client.connect(endpoints);
        this.keys = keys.stream().map(ByteString::copyFromUtf8).toList();
        this.value = ByteString.copyFrom(value);
    }

    @Override
    public CompletableFuture<Boolean> put(int key) {
        return client.put(keys.get(key), value).thenApply(response -> response.getHeader().getRevision() > 0);
    }

    @Override
    public CompletableFuture<Boolean> get(int key) {
        return client.get(keys.get(key)).thenApply(found -> found.isPresent() && found.get().getValue().equals(value));
    }

    @Override
    public void close() {
        client.close();
    }
}
