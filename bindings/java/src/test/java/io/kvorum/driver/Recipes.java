package io.kvorum.driver;

import com.google.gson.JsonObject;
import com.google.protobuf.ByteString;
import io.kvorum.Client;
import io.kvorum.Instance;
import io.kvorum.Service;
import io.kvorum.View;
import io.kvorum.ViewListener;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;

/** The driver's commands for views and services. */
final class Recipes {
    private Recipes() { }

    static Service service(Fields command, Client client) {
        return command.has("root") ? client.service(command.bytes("name"), command.bytes("root"))
                : client.service(command.bytes("name"));
    }

    /** Only the methods for text have a default TTL. */
    static CompletableFuture<Instance> register(Fields command, Client client) {
        Service service = service(command, client);
        ByteString address = command.bytes("key");
        ByteString metadata = command.bytes("value");
        if (!command.has("ttl") && address.isValidUtf8() && metadata.isValidUtf8()) {
            return service.register(address.toStringUtf8(), metadata.toStringUtf8());
        }
        return service.register(address, metadata, command.ttl());
    }

    static CompletableFuture<View> view(Fields command, Client client, ViewListener listener) {
        if (!command.has("name")) {
            return client.view(command.bytes("key"), listener);
        }
        return service(command, client).view().thenApply(view -> {
            view.onChange(listener);
            return view;
        });
    }

    /** Runs a command that reads a view or waits for it. */
    static JsonObject ask(View view, Fields command) {
        try {
            return switch (command.text("op")) {
                case "view_read" -> Results.object("revision", view.revision(), "entries", entries(view.snapshot()));
                case "view_get" -> Results.object("pair", view.meta(command.bytes("key")).orElse(null));
                case "view_wait" ->
                    Results.object("reached", view.await(command.number("revision"), command.timeout()));
                case "view_current" -> Results.object("current", view.isCurrent());
                default -> throw command.unknown("op");
            };
        } catch (InterruptedException e) {
            throw new CompletionException(e);
        }
    }

    static List<JsonObject> entries(Map<ByteString, ByteString> values) {
        return values.entrySet().stream().map(each -> Results.object("key", each.getKey(), "value", each.getValue()))
                .toList();
    }

    static List<JsonObject> changes(Map<ByteString, Optional<ByteString>> changes) {
        return changes.entrySet().stream().map(each -> each.getValue()
                .map(value -> Results.object("key", each.getKey(), "value", value))
                .orElseGet(() -> Results.object("key", each.getKey()))).toList();
    }
}
