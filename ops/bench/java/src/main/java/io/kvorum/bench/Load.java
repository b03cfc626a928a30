package io.kvorum.bench;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.IntFunction;
import java.util.stream.IntStream;
import javax.net.ssl.SSLException;

/** The load program for the Java client and jetcd. ops/bench/bindings.py describes its options and output. */
public final class Load {
    private static final int KEYS = 10_000;

    private final String operation;
    private final IntFunction<CompletableFuture<Long>> call;
    private final int keysPerCall;
    private final AtomicLong started = new AtomicLong();
    private final LongAdder completed = new LongAdder();
    private final CountDownLatch lanes;
    private volatile boolean isDone;

    private Load(String operation, IntFunction<CompletableFuture<Long>> call, int keysPerCall, int inFlight) {
        this.operation = operation;
        this.call = call;
        this.keysPerCall = keysPerCall;
        lanes = new CountDownLatch(inFlight);
    }

    public static void main(String[] arguments) throws InterruptedException, SSLException {
        Thread.setDefaultUncaughtExceptionHandler((_, error) -> fail(error));
        Spec spec = new Spec(arguments);
        int inFlight = spec.number("in_flight");
        int bulkInFlight = spec.number("bulk_in_flight");
        int prefixKeys = spec.number("prefix_keys");
        long warmup = spec.millis("warmup");
        long millis = spec.millis("seconds");
        try (Store store = connect(spec)) {
            store.get(0).join();
            new Load("get", store::get, 1, inFlight).measure(spec.millis("first_warmup"), millis);
            new Load("range", _ -> store.range(), prefixKeys, bulkInFlight).measure(warmup, millis);
            new Load("watch", _ -> store.watch(), prefixKeys, bulkInFlight).measure(warmup, millis);
            new Load("put", store::put, 1, inFlight).measure(warmup, millis);
        }
        System.exit(0); // jetcd leaves threads behind.
    }

    private static Store connect(Spec spec) throws SSLException {
        List<byte[]> keys = IntStream.range(0, KEYS)
                .mapToObj(key -> String.format(Locale.ROOT, "bench/%08d", key).getBytes(StandardCharsets.UTF_8))
                .toList();
        List<byte[]> values = keys.stream().map(key -> valueOf(key, spec.number("value_bytes"))).toList();
        return switch (spec.text("client")) {
            case "kvorum" -> new KvorumStore(spec, keys, values);
            case "etcd" -> new JetcdStore(spec, keys, values);
            default -> throw new IllegalArgumentException("--client must be kvorum or etcd");
        };
    }

    private void measure(long warmupMillis, long millis) throws InterruptedException {
        for (long lane = lanes.getCount(); lane > 0; lane--) {
            next();
        }
        Thread.sleep(warmupMillis);
        Duration cpuBefore = cpuTime();
        long before = completed.sum();
        long from = System.nanoTime();
        Thread.sleep(millis);
        long keys = completed.sum() - before;
        double seconds = (System.nanoTime() - from) / 1e9;
        double cpuSeconds = cpuTime().minus(cpuBefore).toNanos() / 1e9;
        isDone = true;
        lanes.await();
        System.out.printf(Locale.ROOT,
                "{\"operation\": \"%s\", \"keys\": %d, \"seconds\": %.3f, \"cpu_seconds\": %.3f}%n",
                operation, keys, seconds, cpuSeconds);
    }

    private void next() {
        if (isDone) {
            lanes.countDown();
            return;
        }
        call.apply((int) (started.getAndIncrement() % KEYS)).thenAccept(right -> {
            if (right != keysPerCall) {
                throw new IllegalStateException(operation + ": " + right + " right results of " + keysPerCall);
            }
            completed.add(right);
            next();
        }).exceptionally(Load::fail);
    }

    private static Duration cpuTime() {
        return ProcessHandle.current().info().totalCpuDuration().orElseThrow();
    }

    private static byte[] valueOf(byte[] key, int bytes) {
        byte[] value = new byte[bytes];
        ThreadLocalRandom.current().nextBytes(value);
        System.arraycopy(key, 0, value, 0, key.length);
        return value;
    }

    private static Void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
        return null;
    }
}
