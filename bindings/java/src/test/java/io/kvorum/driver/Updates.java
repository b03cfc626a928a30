package io.kvorum.driver;

import com.google.gson.JsonObject;
import io.kvorum.Client;
import io.kvorum.Update;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** The driver's updates, whose functions do what the commands {@code in_update} say. */
final class Updates {
    private final Map<String, Run> runs = new ConcurrentHashMap<>();
    private final AtomicLong numbers = new AtomicLong();

    private record Run(Update update, CompletableFuture<String> outcome) { }

    /** Starts an update. {@code announce} gets the name of each run. */
    CompletableFuture<JsonObject> start(Client client, Consumer<String> announce) {
        return inThread(() -> Results.object("value", client.update(update -> follow(update, announce))));
    }

    /** Starts an {@code in_update}. */
    CompletableFuture<JsonObject> perform(Fields command) {
        Run run = runs.get(command.text("run"));
        switch (command.text("do")) {
            case "get" -> {
                return inThread(() -> Results.object("pair", run.update().get(command.bytes("key")).orElse(null)));
            }
            case "put" -> run.update().put(command.bytes("key"), command.bytes("value"), command.number("lease"));
            case "delete" -> run.update().delete(command.bytes("key"));
            case "return" -> run.outcome().complete(command.text("value"));
            case "raise" -> run.outcome().completeExceptionally(new IllegalStateException("the function fails"));
            default -> throw command.unknown("do");
        }
        return CompletableFuture.completedFuture(Results.object());
    }

    private String follow(Update update, Consumer<String> announce) {
        String name = "run" + numbers.incrementAndGet();
        Run run = new Run(update, new CompletableFuture<>());
        runs.put(name, run);
        announce.accept(name);
        try {
            return run.outcome().get();
        } catch (ExecutionException e) {
            throw (RuntimeException) e.getCause();
        } catch (InterruptedException _) {
            throw new CancellationException();
        }
    }

    /** Runs blocking code in a thread. Cancelling the future only interrupts it, so the outcome is the code's own. */
    private static CompletableFuture<JsonObject> inThread(Supplier<JsonObject> code) {
        var future = new CompletableFuture<JsonObject>() {
            private final Thread thread = Thread.ofVirtual().unstarted(() -> completeAsync(code, Runnable::run));

            @Override
            public boolean cancel(boolean mayInterruptIfRunning) {
                thread.interrupt();
                return false;
            }
        };
        future.thread.start();
        return future;
    }
}
