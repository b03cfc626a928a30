package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.Compare;
import io.kvorum.proto.KeyValue;
import io.kvorum.proto.PutRequest;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.RequestOp;
import io.kvorum.proto.TxnResponse;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Function;

/**
 * The keys as one run of the function of {@link Client#update} sees them. It reads at one revision, and buffers its
 * writes until the commit. It is thread-safe. Once the function has ended, the methods throw an
 * {@link IllegalStateException}.
 */
public final class Update {
    private static final String TOO_MANY_OPS = "etcdserver: too many operations in txn request";

    private final UpdateBudget budget;
    private final AtomicLong revision = new AtomicLong();
    private final Map<ByteString, Optional<KeyValue>> prefetched = new HashMap<>();
    /** Guards the fields below. They no longer matter or change once the run has ended. */
    private final Object lock = new Object();
    private final Map<ByteString, Optional<KeyValue>> reads = new LinkedHashMap<>();
    private final Map<ByteString, RequestOp> writes = new LinkedHashMap<>();
    private int readsInFlight;
    private RuntimeException failure;
    private boolean ended;

    private Update(UpdateBudget budget) {
        this.budget = budget;
    }

    /** Runs the function until a run commits. It runs again only if it is certain that nothing was written. */
    static <T> T run(Client client, Function<? super Update, ? extends T> function) {
        Objects.requireNonNull(function, "function");
        UpdateBudget budget = new UpdateBudget(client);
        List<ByteString> compared = List.of();
        while (true) {
            Update update = new Update(budget);
            if (compared.size() > 1) {
                update.prefetch(compared);
            }
            T result = update.call(function);
            if (!update.isCompacted() && update.commit()) {
                return result;
            }
            compared = update.isCompacted() ? List.of() : List.copyOf(update.reads.keySet());
            budget.backOff();
        }
    }

    /**
     * Reads one key, and blocks for that. A key that this run has put has version and revisions 0. After a failed read,
     * the run writes nothing, even if the function catches the {@link KvorumException}.
     */
    public Optional<KeyValue> get(ByteString key) {
        Objects.requireNonNull(key, "key");
        synchronized (lock) {
            checkRunning();
            if (writes.containsKey(key)) {
                return written(writes.get(key));
            }
            if (prefetched.containsKey(key)) {
                reads.put(key, prefetched.get(key));
            }
            if (reads.containsKey(key)) {
                return reads.get(key);
            }
            readsInFlight++;
        }
        try {
            Optional<KeyValue> found = found(fetch(key));
            synchronized (lock) {
                checkRunning();
                reads.put(key, found);
            }
            return found;
        } catch (RuntimeException e) {
            synchronized (lock) {
                if (!ended && failure == null) {
                    failure = e;
                }
            }
            throw e;
        } finally {
            synchronized (lock) {
                readsInFlight--;
            }
        }
    }

    public Optional<KeyValue> get(String key) {
        return get(Arguments.utf8("key", key));
    }

    /** Sets a key when the update commits. {@code lease} is the ID of its lease, or 0 for none. */
    public void put(ByteString key, ByteString value, long lease) {
        write(key, Op.put(PutRequest.newBuilder().setKey(Objects.requireNonNull(key, "key"))
                .setValue(Objects.requireNonNull(value, "value")).setLease(lease).build()));
    }

    public void put(ByteString key, ByteString value) {
        put(key, value, 0);
    }

    public void put(String key, String value) {
        put(Arguments.utf8("key", key), Arguments.utf8("value", value));
    }

    public void put(String key, String value, Lease lease) {
        put(Arguments.utf8("key", key), Arguments.utf8("value", value), lease.id());
    }

    /** Deletes a key when the update commits. */
    public void delete(ByteString key) {
        write(key, Op.delete(Keys.of(key)));
    }

    public void delete(String key) {
        delete(Arguments.utf8("key", key));
    }

    private void write(ByteString key, RequestOp operation) {
        synchronized (lock) {
            checkRunning();
            writes.put(key, operation);
        }
    }

    private void checkRunning() {
        if (ended) {
            throw new IllegalStateException("this run of the update's function has ended");
        }
    }

    private static Optional<KeyValue> written(RequestOp operation) {
        if (!operation.hasRequestPut()) {
            return Optional.empty();
        }
        PutRequest put = operation.getRequestPut();
        return Optional.of(
                KeyValue.newBuilder().setKey(put.getKey()).setValue(put.getValue()).setLease(put.getLease()).build());
    }

    private static Optional<KeyValue> found(RangeResponse response) {
        return response.getKvsList().stream().findFirst();
    }

    /**
     * Fetches the keys of the last run in one request, so that this run is short however many they are. The commit
     * compares only those that the function reads.
     */
    private void prefetch(List<ByteString> keys) {
        Txn txn = Txn.when().then(keys.stream().map(key -> Op.get(Keys.of(key))).toArray(RequestOp[]::new));
        TxnResponse response = ask(client -> client.txn(txn));
        revision.set(response.getHeader().getRevision());
        for (int index = 0; index < keys.size(); index++) {
            prefetched.put(keys.get(index), found(response.getResponses(index).getResponseRange()));
        }
    }

    /** Reads a key at the run's revision. The first response sets that, so a concurrent read may be repeated. */
    private RangeResponse fetch(ByteString key) {
        if (revision.get() == 0) {
            RangeResponse response = read(key, 0);
            revision.compareAndSet(0, response.getHeader().getRevision());
            if (response.getHeader().getRevision() == revision.get()) {
                return response;
            }
        }
        return read(key, revision.get());
    }

    private RangeResponse read(ByteString key, long at) {
        RangeRequest request = Keys.of(key).rangeRequest().setRevision(at).build();
        return ask(client -> client.range(request));
    }

    /** Makes a call that only reads. Its error must not tell the caller that the update may have been applied. */
    private <T> T ask(Function<Client, CompletableFuture<T>> start) {
        try {
            return budget.call(start);
        } catch (AmbiguousException e) {
            throw new UnavailableException(e.code(), e.getMessage());
        }
    }

    /** Calls the function and ends the run. Its exception is dropped only if a compaction has voided the run. */
    private <T> T call(Function<? super Update, ? extends T> function) {
        try {
            T result = function.apply(this);
            endCleanly();
            return result;
        } catch (Exception e) { // Other JVM languages can throw checked exceptions anywhere.
            if (isCompacted()) {
                return null;
            }
            throw e;
        } finally {
            synchronized (lock) {
                ended = true;
            }
        }
    }

    /** Ends the run of a function that has returned. Throws unless all its reads have succeeded. */
    private void endCleanly() {
        synchronized (lock) {
            ended = true;
            if (failure != null) {
                throw failure;
            }
            if (readsInFlight > 0) {
                throw new IllegalStateException("the update's function has returned without waiting for a get()");
            }
        }
    }

    private boolean isCompacted() {
        synchronized (lock) {
            return failure instanceof CompactedException;
        }
    }

    /** Returns false if a key that was read has changed. A run without writes takes effect at its revision. */
    private boolean commit() {
        if (writes.isEmpty()) {
            return true;
        }
        Compare[] unchanged = reads.keySet().stream().map(this::unchanged).toArray(Compare[]::new);
        Txn txn = Txn.when(unchanged).then(writes.values().toArray(RequestOp[]::new));
        try {
            return budget.call(client -> client.txn(txn)).getSucceeded();
        } catch (RefusedException e) {
            if (!Errors.is(e, TOO_MANY_OPS)) {
                throw e;
            }
            throw new RefusedException(e.code(), TOO_MANY_OPS + ": the update reads " + reads.size()
                    + " keys and writes " + writes.size() + ", and the cluster's max-txn-ops limits each number");
        }
    }

    private Compare unchanged(ByteString key) {
        return Cmp.modRevision(Keys.of(key)).equalTo(reads.get(key).map(KeyValue::getModRevision).orElse(0L));
    }
}
