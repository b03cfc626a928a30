package io.kvorum.driver;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import io.kvorum.Client;
import io.kvorum.ClientBuilder;
import io.kvorum.Election;
import io.kvorum.Instance;
import io.kvorum.KvorumException;
import io.kvorum.Leadership;
import io.kvorum.Lease;
import io.kvorum.Lock;
import io.kvorum.View;
import io.kvorum.ViewListener;
import io.kvorum.Watch;
import io.kvorum.WatchListener;
import io.kvorum.proto.Event;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Function;

/** Makes the client available to the conformance suite, on standard input and output (tests/bindings/DRIVER.md). */
public final class Driver {
    private static final Duration SLOW = Duration.ofMillis(10);

    private final Map<String, Client> clients = new ConcurrentHashMap<>();
    /** The clients as they were built, since closing a namespace does nothing. */
    private final Map<String, Client> roots = new ConcurrentHashMap<>();
    /** What a listener that blocks waits for, by the name of its handle or client. */
    private final Map<String, CompletableFuture<Void>> endings = new ConcurrentHashMap<>();
    private final Map<String, AutoCloseable> handles = new ConcurrentHashMap<>();
    private final Map<String, Runnable> removers = new ConcurrentHashMap<>();
    private final Set<String> ended = new HashSet<>();
    private final Map<Long, CompletableFuture<?>> running = new ConcurrentHashMap<>();
    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final Updates updates = new Updates();

    /** The client's own future, which {@code cancel} acts on, and its result as JSON. */
    private record Started(CompletableFuture<?> future, CompletableFuture<JsonObject> result) { }

    private Driver() { }

    public static void main(String[] arguments) throws IOException {
        Driver driver = new Driver();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            driver.run(new Fields(JsonParser.parseString(line).getAsJsonObject()));
        }
        driver.roots.values().forEach(Client::close);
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
            case "open" -> {
                Client root = open(command);
                roots.put(command.text("client"), root);
                clients.put(command.text("client"),
                        command.has("namespace") ? root.namespace(command.bytes("namespace")) : root);
            }
            case "cancel" -> Optional.ofNullable(running.get(command.number("target")))
                    .ifPresent(target -> target.cancel(true));
            case "view_read", "view_get", "view_wait", "view_current" -> {
                View view = (View) handles.get(command.text("handle"));
                return of(CompletableFuture.supplyAsync(() -> Recipes.ask(view, command), threads), result -> result);
            }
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
        builder.spread(command.flag("spread"));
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
        if (command.has("curve_server_key_data")) {
            String serverKey = command.text("curve_server_key_data");
            String clientKey = command.text("curve_client_key_data");
            if (command.flag("curve_bytes")) {
                builder.curveData(serverKey.getBytes(StandardCharsets.UTF_8),
                        clientKey.getBytes(StandardCharsets.UTF_8));
            } else {
                builder.curveData(serverKey, clientKey);
            }
        }
        return builder.build();
    }

    private Started start(Fields command, Client client) {
        String handle = command.text("handle");
        Client untimed = clients.get(command.text("client"));
        return switch (command.text("op")) {
            case "close" -> empty(CompletableFuture.runAsync(roots.get(command.text("client"))::close, threads)
                    .thenRun(() -> ending("client " + command.text("client")).complete(null)));
            case "get" -> of(client.range(command.range()), got -> Results.at(got.getHeader(), Results.of(got)));
            case "put" -> of(client.put(command.put()), put -> Results.at(put.getHeader(), Results.of(put)));
            case "delete" -> of(client.delete(command.delete()), did -> Results.at(did.getHeader(), Results.of(did)));
            case "txn" -> of(client.txn(command.txn(name -> ((Lock) handles.get(name)).held())),
                    did -> Results.at(did.getHeader(), Results.of(did)));
            case "stream" -> of(CompletableFuture.supplyAsync(
                    () -> client.stream(command.keys(), command.number("revision")).toList(), threads),
                    pairs -> Results.object("pairs", pairs));
            case "update" -> of(updates.start(client, run -> notice(handle, "run", run)), result -> result);
            case "in_update" -> of(updates.perform(command), result -> result);
            case "compact" -> empty(client.compact(command.number("revision")));
            case "grant" -> of(client.grant(command.ttl()),
                    lease -> Results.object("lease", lease.getID(), "ttl", lease.getTTL()));
            case "revoke" -> empty(client.revoke(command.number("lease")));
            case "time_to_live" -> of(client.timeToLive(command.number("lease")), lease -> Results.object(
                    "ttl", lease.getTTL(), "granted", lease.getGrantedTTL(), "keys", lease.getKeysList()));
            case "lease" -> of(client.lease(command.ttl()), lease -> {
                handles.put(handle, lease);
                lease.lost().thenRun(() -> {
                    notice(handle, "lost", true);
                    misbehave(command);
                });
                return Results.object("lease", lease.id(), "ttl", lease.ttl().toSeconds());
            });
            case "watch" -> watching(handle, client.watch(command.watch(), listener(command)));
            case "lock" -> holding(handle, lock(command, untimed, command.timeout()));
            case "try_lock" -> of(command.has("lease_handle") ? client.tryLock(command.bytes("name"), lease(command))
                    : client.tryLock(command.bytes("name"), command.ttl()),
                    lock -> lock.map(held -> hold(handle, held)).orElseGet(Results::object));
            case "abandon" -> empty(CompletableFuture.runAsync(() -> abandon(command, untimed), threads));
            case "connected" -> of(CompletableFuture.completedFuture(client.isConnected()),
                    connected -> Results.object("connected", connected));
            case "on_connection" -> onConnection(command, client);
            case "held" -> of(CompletableFuture.completedFuture(((Lock) handles.get(handle)).isHeld()),
                    held -> Results.object("held", held));
            case "campaign" -> holding(handle, campaign(command, untimed.election(command.bytes("name"))));
            case "proclaim" -> empty(((Leadership) handles.get(handle)).proclaim(command.bytes("value")));
            case "leader" -> of(client.election(command.bytes("name")).leader(),
                    leader -> Results.object("leader", leader.map(Results::leader).orElse(null)));
            case "observe" -> watching(handle, client.election(command.bytes("name")).observe(
                    leader -> notice(handle, "leader", Results.leader(leader)), listener(command)::onError));
            case "view" -> of(Recipes.view(command, client, viewListener(command)), view -> {
                handles.put(handle, view);
                return Results.object();
            });
            case "register" -> of(Recipes.register(command, client), instance -> {
                handles.put(handle, instance);
                return Results.object("key", instance.key());
            });
            case "instances" -> of(Recipes.service(command, client).instances(),
                    found -> Results.object("entries", Recipes.entries(found)));
            case "end" -> empty(end(handle));
            default -> throw command.unknown("op");
        };
    }

    private Started onConnection(Fields command, Client client) {
        String handle = command.text("handle");
        Runnable remove = client.onConnectionChange(connected -> {
            notice(handle, "connected", connected);
            misbehave(command);
        });
        removers.put(handle, remove);
        return empty(CompletableFuture.completedFuture(null));
    }

    private Lease lease(Fields command) {
        return (Lease) handles.get(command.text("lease_handle"));
    }

    private CompletableFuture<Lock> lock(Fields command, Client client, Duration maxWait) {
        return command.has("lease_handle") ? client.lock(command.bytes("name"), lease(command), maxWait)
                : client.lock(command.bytes("name"), command.ttl(), maxWait);
    }

    private CompletableFuture<Leadership> campaign(Fields command, Election election) {
        return command.has("lease_handle")
                ? election.campaign(command.bytes("value"), lease(command), command.timeout())
                : election.campaign(command.bytes("value"), command.ttl(), command.timeout());
    }

    /** A lock that arrives in time has an owner, who releases it. */
    private void abandon(Fields command, Client client) {
        try {
            lock(command, client, ChronoUnit.FOREVER.getDuration())
                    .get(command.number("timeout_ms"), TimeUnit.MILLISECONDS).release();
        } catch (TimeoutException e) {
            return;
        } catch (InterruptedException | ExecutionException e) {
            throw new CompletionException(e.getCause() == null ? e : e.getCause());
        }
    }

    private CompletableFuture<Void> ending(String name) {
        return endings.computeIfAbsent(name, key -> new CompletableFuture<>());
    }

    private void misbehave(Fields command) {
        switch (command.text("listener")) {
            case "" -> { }
            case "raise" -> throw new IllegalStateException("thrown by the listener");
            case "fatal" -> throw new AssertionError("thrown by the listener");
            case "block" -> CompletableFuture
                    .anyOf(ending(command.text("handle")), ending("client " + command.text("client"))).join();
            default -> throw command.unknown("listener");
        }
    }

    private WatchListener listener(Fields command) {
        String handle = command.text("handle");
        return new WatchListener() {
            @Override
            public void onEvents(List<Event> events) {
                notice(handle, "events", events);
                if (command.text("listener").equals("slow")) {
                    events.forEach(event -> LockSupport.parkNanos(SLOW.toNanos()));
                } else {
                    misbehave(command);
                }
            }

            @Override
            public void onError(KvorumException error) {
                notice(handle, "error", Results.error(error));
            }
        };
    }

    private ViewListener viewListener(Fields command) {
        return changes -> {
            notice(command.text("handle"), "changes", Recipes.changes(changes));
            misbehave(command);
        };
    }

    private Started watching(String handle, CompletableFuture<Watch> future) {
        return of(future, watch -> {
            handles.put(handle, watch);
            return Results.object();
        });
    }

    private Started holding(String handle, CompletableFuture<? extends Lock> future) {
        return of(future, lock -> hold(handle, lock));
    }

    private JsonObject hold(String handle, Lock lock) {
        handles.put(handle, lock);
        lock.lost().thenRun(() -> notice(handle, "lost", true));
        return Results.object("token", lock.token(), "key", lock.key());
    }

    private synchronized CompletableFuture<Void> end(String handle) {
        ended.add(handle);
        ending(handle).complete(null);
        if (removers.containsKey(handle)) {
            removers.remove(handle).run();
            return CompletableFuture.completedFuture(null);
        }
        AutoCloseable open = handles.get(handle);
        if (open instanceof Watch watch) {
            watch.close();
            return CompletableFuture.completedFuture(null);
        }
        if (open instanceof View view) {
            view.close();
            return CompletableFuture.completedFuture(null);
        }
        if (open instanceof Instance instance) {
            return CompletableFuture.runAsync(instance::close, threads);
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
