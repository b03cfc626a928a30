package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.Event;
import io.kvorum.proto.KeyValue;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.RangeResponse;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/** An election. A leader is reported as its key-value pair, whose create revision is its fencing token. */
public final class Election {
    private final Client client;
    private final Core core;
    private final Keys queue;
    private final long timeoutNanos;

    Election(Client client, ByteString name) {
        this.client = client;
        core = client.core;
        queue = Contender.queueOf(client, name);
        timeoutNanos = client.timeoutNanos;
    }

    /** Becomes a candidate, and completes when it leads. See {@link Client#lock(ByteString, Duration, Duration)}. */
    public CompletableFuture<Leadership> campaign(ByteString value, Duration ttl, Duration maxWait) {
        return Contender.of(client, queue, ttl).await(value, maxWait, Leadership::new);
    }

    /** Campaigns on a lease of this client. See {@link Client#lock(ByteString, Lease, Duration)}. */
    public CompletableFuture<Leadership> campaign(ByteString value, Lease lease, Duration maxWait) {
        return Contender.of(client, queue, lease).await(value, maxWait, Leadership::new);
    }

    public CompletableFuture<Leadership> campaign(String value, Lease lease) {
        return campaign(Arguments.utf8("value", value), lease, Arguments.FOREVER);
    }

    /** Campaigns without a time limit. */
    public CompletableFuture<Leadership> campaign(String value, Duration ttl) {
        return campaign(Arguments.utf8("value", value), ttl, Arguments.FOREVER);
    }

    /** The current leader, if there is one. */
    public CompletableFuture<Optional<KeyValue>> leader() {
        RangeRequest request = queue.rangeRequest().setLimit(1).setSortTarget(RangeRequest.SortTarget.CREATE)
                .setSortOrder(RangeRequest.SortOrder.ASCEND).build();
        return core.loop.start(() -> core.calls.call(Method.RANGE, request, RangeResponse.parser(), timeoutNanos),
                found -> found.getKvsList().stream().findFirst().map(client.namespace::strip), found -> { });
    }

    /** Reports the current leader, and then each new leader and each proclaimed value, as a watch reports events. */
    public CompletableFuture<Watch> observe(Consumer<KeyValue> onLeader, Consumer<KvorumException> onError) {
        Observer observer = new Observer(Objects.requireNonNull(onLeader, "onLeader"),
                Objects.requireNonNull(onError, "onError"));
        return core.loop.start(() -> {
            CompletableFuture<Watch> result = new CompletableFuture<>();
            core.calls.call(Method.RANGE, queue.rangeRequest().build(), RangeResponse.parser(), timeoutNanos)
                    .thenCompose(found -> result.isDone() ? result : follow(found, observer))
                    .whenComplete((watch, error) -> {
                        if (error != null) {
                            result.completeExceptionally(error);
                        } else if (!result.complete(watch)) {
                            watch.close();
                        }
                    });
            return result;
        }, watch -> watch, Watch::close);
    }

    private CompletableFuture<Watch> follow(RangeResponse found, Observer observer) {
        // In the order of their creation, the first is the leader and the others change nothing.
        List<Event> present = found.getKvsList().stream().sorted(Comparator.comparingLong(KeyValue::getCreateRevision))
                .map(pair -> Event.newBuilder().setKv(pair).build()).toList();
        return Watch.start(core, queue.watchRequest().setStartRevision(found.getHeader().getRevision() + 1).build(),
                present, client.namespace, observer, timeoutNanos);
    }

    /** Keeps a copy of the queue, and reports its first key when a revision has changed that. */
    private static final class Observer implements WatchListener {
        private final Consumer<KeyValue> onLeader;
        private final Consumer<KvorumException> onError;
        /** In the order of creation. */
        private final Map<ByteString, KeyValue> candidates = new LinkedHashMap<>();
        private KeyValue reported;

        Observer(Consumer<KeyValue> onLeader, Consumer<KvorumException> onError) {
            this.onLeader = onLeader;
            this.onError = onError;
        }

        @Override
        public void onEvents(List<Event> events) {
            List<KeyValue> leaders = new ArrayList<>();
            for (int i = 0; i < events.size(); i++) {
                KeyValue pair = events.get(i).getKv();
                if (events.get(i).getType() == Event.EventType.DELETE) {
                    candidates.remove(pair.getKey());
                } else {
                    candidates.put(pair.getKey(), pair);
                }
                boolean revisionEnds =
                        i + 1 == events.size() || events.get(i + 1).getKv().getModRevision() != pair.getModRevision();
                if (revisionEnds && !candidates.isEmpty() && candidates.values().iterator().next() != reported) {
                    reported = candidates.values().iterator().next();
                    leaders.add(reported);
                }
            }
            leaders.forEach(leader -> Task.guarded(() -> onLeader.accept(leader)));
        }

        @Override
        public void onError(KvorumException error) {
            onError.accept(error);
        }
    }
}
