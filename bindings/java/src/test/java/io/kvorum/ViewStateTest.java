package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.ByteString;
import io.kvorum.proto.Event;
import io.kvorum.proto.KeyValue;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.TreeMap;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** A view's contents, against a map that is copied for each revision. */
class ViewStateTest {
    private static final ByteString PREFIX = ByteString.copyFromUtf8("p/");

    /** Changes a few keys of the model. They have up to one byte, so that they repeat. */
    private static List<Event> change(Random random, Map<ByteString, KeyValue> model, long revision) {
        List<Event> events = new ArrayList<>();
        double deletions = revision / 100 % 2 == 0 ? 0.2 : 0.8;
        for (int i = random.nextInt(8); i > 0; i--) {
            int number = random.nextInt(257);
            ByteString key = number == 256 ? ByteString.EMPTY : ByteString.copyFrom(new byte[] {(byte) number});
            KeyValue.Builder pair = KeyValue.newBuilder().setKey(PREFIX.concat(key)).setModRevision(revision);
            if (random.nextDouble() >= deletions) {
                model.put(key, pair.setValue(ByteString.copyFrom(new byte[random.nextInt(2)])).build());
                events.add(Event.newBuilder().setKv(pair).build());
            } else if (model.remove(key) != null) {
                events.add(Event.newBuilder().setType(Event.EventType.DELETE).setKv(pair).build());
            }
        }
        return events;
    }

    private static void assertBalanced(KeyTree keys) {
        assertTrue(keys.height() <= 1.45 * Math.log(keys.size() + 2) / Math.log(2), "height " + keys.height());
    }

    @ParameterizedTest
    @ValueSource(longs = {1, 2, 3})
    void everyStateEqualsTheModelAndNeverChanges(long seed) {
        Random random = new Random(seed);
        Map<ByteString, KeyValue> model = new TreeMap<>(KeyTree.ORDER);
        ViewState state = new ViewState(PREFIX, KeyTree.EMPTY, 1);
        List<Map.Entry<ViewState, List<KeyValue>>> history = new ArrayList<>();
        for (long revision = 2; revision < 400; revision++) {
            Map<ByteString, KeyValue> before = Map.copyOf(model);
            List<Event> events = change(random, model, revision);
            Map<ByteString, Optional<ByteString>> expected = new HashMap<>();
            boolean reloads = random.nextInt(10) == 0;
            for (Event event : events) {
                ByteString key = event.getKv().getKey().substring(PREFIX.size());
                if (!reloads || before.containsKey(key) || model.containsKey(key)) {
                    expected.put(key, Optional.ofNullable(model.get(key)).map(KeyValue::getValue));
                }
            }
            ViewState.Step step = reloads ? state.replaceWith(ViewState.of(PREFIX, model.values().iterator(), revision))
                    : state.apply(events, revision);
            state = step.state();
            assertEquals(expected, step.changes());
            assertEquals(revision, state.revision());
            assertBalanced(state.keys());
            history.add(Map.entry(state, List.copyOf(model.values())));
        }
        for (Map.Entry<ViewState, List<KeyValue>> past : history) {
            KeyTree keys = past.getKey().keys();
            assertEquals(past.getValue(), keys.keySet().stream().map(keys::pair).toList());
            assertEquals(past.getValue().stream().map(KeyValue::getValue).toList(), List.copyOf(keys.values()));
            assertEquals(past.getValue().size(), keys.size());
        }
    }

    @Test
    void aChangeAmongFiftyThousandKeysCopiesAShortPath() {
        KeyTree keys = KeyTree.EMPTY;
        for (int i = 0; i < 50_000; i++) {
            keys = keys.with(ByteString.copyFromUtf8(Integer.toString(100_000 + i)), KeyValue.getDefaultInstance());
        }
        assertEquals(16, keys.height());
    }

    @Test
    void aStringAsTheKeyOfASnapshotIsAnError() {
        assertThrows(ClassCastException.class, () -> KeyTree.EMPTY.get("key"));
    }
}
