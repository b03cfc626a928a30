package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.kvorum.proto.LeaseGrantResponse;
import io.kvorum.proto.RangeResponse;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** The threads that run the application's code (C5, C17). */
class CallbacksTest extends WithFakeNode {
    private static final int MANY = 5 * Callbacks.WORKERS_MAX;

    private final CompletableFuture<Void> unblock = new CompletableFuture<>();
    private final Set<Thread> threads = ConcurrentHashMap.newKeySet();

    @AfterEach
    void release() {
        unblock.complete(null);
    }

    private void answerReads(int count) {
        Stream.generate(() -> node.expect(Method.RANGE)).limit(count).toList()
                .forEach(get -> node.reply(get, RangeResponse.getDefaultInstance()));
    }

    private void answerPuts(int count) {
        for (int i = 0; i < count; i++) {
            node.reply(node.expect(Method.PUT), DONE);
        }
    }

    private CompletableFuture<?> readsThen(int count, Runnable callback) {
        CompletableFuture<?>[] all = Stream.generate(() -> client.get("k").thenRun(() -> {
            threads.add(Thread.currentThread());
            callback.run();
        })).limit(count).toArray(CompletableFuture<?>[]::new);
        answerReads(count);
        return CompletableFuture.allOf(all);
    }

    private void use(Executor executor) {
        client.close();
        client = builder().executor(executor).build();
    }

    @Test
    void callbacksThatWaitForCallsNeedFewThreadsAndDoNotDeadlock() {
        List<Supplier<CompletableFuture<?>>> ways = List.of(
                () -> client.put("k", "v").thenCompose(put -> client.put("k", "v")),
                () -> CompletableFuture.allOf(client.put("k", "v"), client.put("k", "v")),
                () -> client.put("k", "v").thenRun(() -> client.put("k", "v").join()));
        for (Supplier<CompletableFuture<?>> way : ways) {
            threads.clear();
            CompletableFuture<?> all = readsThen(MANY, () -> way.get().join());
            answerPuts(2 * MANY);
            all.join();
            assertTrue(threads.size() < MANY / 2, threads.size() + " threads");
        }
    }

    @Test
    void blockedCallbacksHideNeitherAwaitedResultsNorLossesNorTheEnd() throws InterruptedException {
        node.sessions = false;
        int count = 2 * Callbacks.SPARE_WORKERS_MAX;
        CountDownLatch told = new CountDownLatch(count);
        CountDownLatch blocked = new CountDownLatch(Callbacks.WORKERS_MAX);
        readsThen(MANY, () -> {
            blocked.countDown();
            unblock.join();
        });
        blocked.await();
        List<Lease> leases = new ArrayList<>();
        for (int id = 1; id <= count; id++) {
            CompletableFuture<Lease> lease = client.lease(Duration.ofSeconds(600));
            node.reply(node.expect(Method.LEASE_GRANT), LeaseGrantResponse.newBuilder().setID(id).setTTL(600).build());
            leases.add(lease.join());
        }
        leases.forEach(lease -> lease.lost().thenRun(() -> {
            told.countDown();
            unblock.join();
        }));
        assertEquals(Callbacks.WORKERS_MAX, threads.size());
        client.close();
        told.await();
    }

    @Test
    void executorRunsTheCallbacksWhichMayWaitForCalls() {
        ExecutorService executor = Executors.newSingleThreadExecutor(task -> Loop.daemon(task, "mine"));
        use(executor);
        CompletableFuture<?> all = readsThen(3, () -> client.put("k", "v").join());
        answerPuts(3);
        all.join();
        assertEquals(List.of("mine"), threads.stream().map(Thread::getName).toList());
        executor.shutdownNow();
        readsThen(3, () -> { }).join();
    }

    @Test
    void resultThatAnExecutorDropsAtItsShutdownIsDelivered() {
        use(new ThreadPoolExecutor(1, 1, 0, TimeUnit.SECONDS, new LinkedBlockingQueue<>()) {
            @Override
            public void execute(Runnable task) {
                shutdownNow();
            }
        });
        readsThen(1, () -> { }).join();
    }

    @Test
    void directExecutorDoesNotRunOnTheIoThread() {
        use(Runnable::run);
        CompletableFuture<?> all = readsThen(1, () -> client.put("k", "v").join());
        answerPuts(1);
        all.join();
        assertNotEquals("kvorum-io", threads.iterator().next().getName());
    }
}
