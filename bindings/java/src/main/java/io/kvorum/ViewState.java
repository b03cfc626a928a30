package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.Event;
import io.kvorum.proto.KeyValue;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;

/** The contents of a view at one revision. The keys of {@code keys} lack the prefix, and their pairs have it. */
record ViewState(ByteString prefix, KeyTree keys, long revision) {
    /** A new state, and the keys that lead to it, with their values. A deleted key has none. */
    record Step(ViewState state, Map<ByteString, Optional<ByteString>> changes) { }

    /** The state that a range has returned. */
    static ViewState of(ByteString prefix, Iterator<KeyValue> pairs, long revision) {
        KeyTree keys = KeyTree.EMPTY;
        while (pairs.hasNext()) {
            KeyValue pair = pairs.next();
            keys = keys.with(pair.getKey().substring(prefix.size()), pair);
        }
        return new ViewState(prefix, keys, revision);
    }

    /** Applies all events up to {@code newRevision}. */
    Step apply(List<Event> events, long newRevision) {
        KeyTree next = keys;
        Map<ByteString, Optional<ByteString>> changes = new TreeMap<>(KeyTree.ORDER);
        for (Event event : events) {
            ByteString key = event.getKv().getKey().substring(prefix.size());
            if (event.getType() == Event.EventType.DELETE) {
                next = next.without(key);
                changes.put(key, Optional.empty());
            } else {
                next = next.with(key, event.getKv());
                changes.put(key, Optional.of(event.getKv().getValue()));
            }
        }
        return new Step(new ViewState(prefix, next, newRevision), changes);
    }

    /** Goes to a state that was read afresh. A key has changed if its pair differs in any field. */
    Step replaceWith(ViewState fresh) {
        Map<ByteString, Optional<ByteString>> changes = new TreeMap<>(KeyTree.ORDER);
        for (ByteString key : keys.keySet()) {
            if (!fresh.keys.containsKey(key)) {
                changes.put(key, Optional.empty());
            }
        }
        fresh.keys.forEach((key, value) -> {
            if (!fresh.keys.pair(key).equals(keys.pair(key))) {
                changes.put(key, Optional.of(value));
            }
        });
        return new Step(fresh, changes);
    }
}
