package io.kvorum.bench;

import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.IntFunction;
import java.util.stream.Stream;

/** Keeps a number of puts or gets in flight, and prints how many completed. ops/bench/bindings.py runs it. */
public final class Load {
    private static final int KEYS = 10_000;

    private final IntFunction<CompletableFuture<Boolean>> call;
    private final AtomicLong started = new AtomicLong();
    private final LongAdder completed = new LongAdder();
    private final CountDownLatch lanes;
    private volatile long limit;

    private Load(IntFunction<CompletableFuture<Boolean>> call, int inFlight, long limit) {
        this.call = call;
        this.limit = limit;
        lanes = new CountDownLatch(inFlight);
    }

    public static void main(String[] arguments) throws InterruptedException {
        Map<String, String> options = new HashMap<>(
                Map.of("--in-flight", "256", "--warmup", "2", "--seconds", "5", "--value-bytes", "256"));
        for (int i = 0; i + 1 < arguments.length; i += 2) {
            options.put(arguments[i], arguments[i + 1]);
        }
        String client = options.getOrDefault("--client", "");
        String operation = options.getOrDefault("--operation", "");
        String endpoints = options.get("--endpoints");
        if (!client.matches("kvorum|etcd") || !operation.matches("put|get") || endpoints == null) {
            fail("usage: Load --client kvorum|etcd --operation put|get --endpoints HOST:PORT,...");
        }
        int inFlight = Integer.parseInt(options.get("--in-flight"));
        int valueBytes = Integer.parseInt(options.get("--value-bytes"));
        List<byte[]> values = Stream.generate(() -> randomBytes(valueBytes)).limit(KEYS).toList();
        List<String> keys = Stream.iterate(0, key -> key + 1).limit(KEYS)
                .map(key -> String.format(Locale.ROOT, "bench/%08d", key)).toList();
        try (Store store = client.equals("kvorum") ? new KvorumStore(endpoints, keys, values)
                : new JetcdStore(endpoints, keys, values)) {
            if (operation.equals("get")) {
                new Load(store::put, inFlight, KEYS).start().lanes.await();
            }
            Load load = new Load(operation.equals("get") ? store::get : store::put, inFlight, Long.MAX_VALUE).start();
            sleep(options.get("--warmup"));
            long before = load.completed.sum();
            long from = System.nanoTime();
            sleep(options.get("--seconds"));
            long calls = load.completed.sum() - before;
            double seconds = (System.nanoTime() - from) / 1e9;
            load.limit = 0;
            load.lanes.await();
            System.out.printf(Locale.ROOT,
                    "{\"client\": \"%s\", \"operation\": \"%s\", \"calls\": %d, \"seconds\": %.3f}%n",
                    client, operation, calls, seconds);
        }
        System.exit(0); // jetcd leaves threads behind.
    }

    private Load start() {
        for (long lane = lanes.getCount(); lane > 0; lane--) {
            next();
        }
        return this;
    }

    private void next() {
        long number = started.getAndIncrement();
        if (number >= limit) {
            lanes.countDown();
            return;
        }
        call.apply((int) (number % KEYS)).whenComplete((right, error) -> {
            if (error != null || !right) {
                fail(error != null ? error.toString() : "wrong result for key " + number % KEYS);
            }
            completed.increment();
            next();
        });
    }

    private static byte[] randomBytes(int count) {
        byte[] bytes = new byte[count];
        ThreadLocalRandom.current().nextBytes(bytes);
        return bytes;
    }

    private static void sleep(String seconds) throws InterruptedException {
        Thread.sleep(Math.round(1000 * Double.parseDouble(seconds)));
    }

    private static void fail(String message) {
        System.err.println(message);
        Runtime.getRuntime().halt(1);
    }
}
