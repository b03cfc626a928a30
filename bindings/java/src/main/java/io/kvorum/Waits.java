package io.kvorum;

import com.google.protobuf.ByteString;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;

/** A client's unfinished waits for locks and elections. On the I/O thread. */
final class Waits {
    /** Those with an entry, by the prefix of their queue. */
    private final Map<ByteString, Set<Wait<?>>> queued = new HashMap<>();
    private final Set<Wait<?>> displaced = new HashSet<>();

    void add(ByteString queue, Wait<?> wait) {
        displaced.remove(wait);
        queued.computeIfAbsent(queue, prefix -> new HashSet<>()).add(wait);
    }

    void remove(ByteString queue, Wait<?> wait) {
        displaced.remove(wait);
        queued.computeIfPresent(queue, (prefix, waits) -> waits.remove(wait) && waits.isEmpty() ? null : waits);
    }

    /** Takes the waits that are given up out of the queue, which a new wait is about to join. */
    void makeRoom(ByteString queue, Wait<?> newer) {
        for (Wait<?> wait : List.copyOf(queued.getOrDefault(queue, Set.of()))) {
            if (wait.yieldTo(newer)) {
                remove(queue, wait);
                displaced.add(wait);
            }
        }
    }

    /** The other waits end with their entries. */
    void abort() {
        displaced.forEach(Wait::close);
    }
}
