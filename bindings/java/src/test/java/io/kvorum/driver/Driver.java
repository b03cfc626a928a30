package io.kvorum.driver;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import io.kvorum.Client;
import io.kvorum.ClientBuilder;
import io.kvorum.KvorumException;
import io.kvorum.Leadership;
import io.kvorum.Lease;
import io.kvorum.Lock;
import io.kvorum.Watch;
import io.kvorum.WatchListener;
import io.kvorum.proto.Event;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.function.Function;

/** Makes the client available to the conformance suite, on standard input and output (tests/bindings/DRIVER.md). */
public final class Driver {
    private final Map<String, Client> clients = new ConcurrentHashMap<>();
    private final Map<String, AutoCloseable> handles = new ConcurrentHashMap<>();
    private final Set<String> ended = new HashSet<>();
    private final Map<Long, CompletableFuture<?>> running = new ConcurrentHashMap<>();
    private final ExecutorService threads = Executors.newCachedThreadPool();

    /** The client's own future, which {@code cancel} acts on, and its result as JSON. */
    private record Started(CompletableFuture<?> future, CompletableFuture<JsonObject> result) { }

    private Driver() { }

    public static void main(String[] arguments) throws IOException {
        Driver driver = new Driver();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            driver.run(new Fields(JsonParser.parseString(line).getAsJsonObject()));
        }
        driver.clients.values().forEach(Client::close);
        driver.threads.shutdown();
    }

    private void run(Fields command) {
        long id = command.number("id");
        Started started;
        try {
            started = start(command);
        } catch (RuntimeException e) {
            started = empty(CompletableFuture.failedFuture(e));
        }
        running.put(id, started.future());
        started.result().whenComplete((result, error) -> {
            running.remove(id);
            print(error == null ? Results.object("id", command.json().get("id"), "ok", result)
                    : Results.object("id", command.json().get("id"), "error", Results.error(error)));
        });
    }

    private Started start(Fields command) {
        switch (command.text("op")) {
            case "open" -> clients.put(command.text("client"), open(command));
            case "cancel" -> Optional.ofNullable(running.get(command.number("target")))
                    .ifPresent(target -> target.cancel(true));
            default -> {
                Client client = clients.get(command.text("client"));
                return start(command, command.has("timeout_ms") ? client.withTimeout(command.timeout()) : client);
            }
        }
        return empty(CompletableFuture.completedFuture(null));
    }

    private static Client open(Fields command) {
        ClientBuilder builder =
                Client.builder(command.list("endpoints").map(JsonElement::getAsString).toArray(String[]::new));
        if (command.has("timeout_ms")) {
            builder.timeout(command.timeout());
        }
        if (command.has("discover")) {
            builder.discover(command.flag("discover"));
        }
        if (command.has("exactly_once")) {
            builder.exactlyOnce(command.flag("exactly_once"));
        }
        if (command.has("user")) {
            builder.user(command.text("user"), command.text("password"));
        }
        if (command.has("curve_server_key")) {
            builder.curve(Path.of(command.text("curve_server_key")), Path.of(command.text("curve_client_key")));
        }
        return builder.build();
    }

    private Started start(Fields command, Client client) {
        String handle = command.text("handle");
        Client untimed = clients.get(command.text("client"));
        return switch (command.text("op")) {
            case "close" -> empty(CompletableFuture.runAsync(client::close, threads));
            case "get" -> of(client.range(command.range()), got -> Results.at(got.getHeader(), Results.of(got)));
            case "put" -> of(client.put(command.put()), put -> Results.at(put.getHeader(), Results.of(put)));
            case "delete" -> of(client.delete(command.delete()), did -> Results.at(did.getHeader(), Results.of(did)));
            case "txn" -> of(client.txn(command.txn(name -> ((Lock) handles.get(name)).held())),
                    did -> Results.at(did.getHeader(), Results.of(did)));
            case "stream" -> of(CompletableFuture.supplyAsync(
                    () -> client.stream(command.keys(), command.number("revision")).toList(), threads),
                    pairs -> Results.object("pairs", pairs));
            case "compact" -> empty(client.compact(command.number("revision")));
            case "grant" -> of(client.grant(command.ttl()),
                    lease -> Results.object("lease", lease.getID(), "ttl", lease.getTTL()));
            case "revoke" -> empty(client.revoke(command.number("lease")));
            case "time_to_live" -> of(client.timeToLive(command.number("lease")), lease -> Results.object(
                    "ttl", lease.getTTL(), "granted", lease.getGrantedTTL(), "keys", lease.getKeysList()));
            case "lease" -> of(client.lease(command.ttl()), lease -> {
                handles.put(handle, lease);
                lease.lost().thenRun(() -> notice(handle, "lost", true));
                return Results.object("lease", lease.id(), "ttl", lease.ttl().toSeconds());
            });
            case "watch" -> watching(handle, client.watch(command.watch(), listener(handle)));
            case "lock" -> holding(handle, untimed.lock(command.bytes("name"), command.ttl(), command.timeout()));
            case "campaign" -> holding(handle, untimed.election(command.bytes("name"))
                    .campaign(command.bytes("value"), command.ttl(), command.timeout()));
            case "proclaim" -> empty(((Leadership) handles.get(handle)).proclaim(command.bytes("value")));
            case "leader" -> of(client.election(command.bytes("name")).leader(),
                    leader -> Results.object("leader", leader.map(Results::leader).orElse(null)));
            case "observe" -> watching(handle, client.election(command.bytes("name")).observe(
                    leader -> notice(handle, "leader", Results.leader(leader)), listener(handle)::onError));
            case "end" -> empty(end(handle));
            default -> throw command.unknown("op");
        };
    }

    private WatchListener listener(String handle) {
        return new WatchListener() {
            @Override
            public void onEvents(List<Event> events) {
                notice(handle, "events", events);
            }

            @Override
            public void onError(KvorumException error) {
                notice(handle, "error", Results.error(error));
            }
        };
    }

    private Started watching(String handle, CompletableFuture<Watch> future) {
        return of(future, watch -> {
            handles.put(handle, watch);
            return Results.object();
        });
    }

    private Started holding(String handle, CompletableFuture<? extends Lock> future) {
        return of(future, lock -> {
            handles.put(handle, lock);
            return Results.object("token", lock.token(), "key", lock.key());
        });
    }

    private synchronized CompletableFuture<Void> end(String handle) {
        ended.add(handle);
        AutoCloseable open = handles.get(handle);
        if (open instanceof Watch watch) {
            watch.close();
            return CompletableFuture.completedFuture(null);
        }
        return open instanceof Lock lock ? lock.release() : ((Lease) open).revoke();
    }

    private static <T> Started of(CompletableFuture<T> future, Function<T, JsonObject> convert) {
        return new Started(future, future.thenApply(convert));
    }

    private static Started empty(CompletableFuture<?> future) {
        return of(future, result -> Results.object());
    }

    /** A listener's call that began before {@code end} can still be running, and must not print after its answer. */
    private synchronized void notice(String handle, String name, Object value) {
        if (!ended.contains(handle)) {
            print(Results.object("notice", handle, name, value));
        }
    }

    private synchronized void print(JsonObject line) {
        System.out.println(line);
    }
}
