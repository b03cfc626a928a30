package io.kvorum.driver;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonNull;
import com.google.gson.JsonObject;
import com.google.gson.JsonPrimitive;
import com.google.protobuf.ByteString;
import io.kvorum.CompactedException;
import io.kvorum.KvorumException;
import io.kvorum.RefusedException;
import io.kvorum.UnavailableException;
import io.kvorum.proto.DeleteRangeResponse;
import io.kvorum.proto.Event;
import io.kvorum.proto.KeyValue;
import io.kvorum.proto.PutResponse;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.ResponseHeader;
import io.kvorum.proto.TxnResponse;
import java.util.HexFormat;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletionException;

/** Converts results and errors to the driver's JSON. */
final class Results {
    private Results() { }

    /** An object from alternating names and values. */
    static JsonObject object(Object... namesAndValues) {
        JsonObject object = new JsonObject();
        for (int i = 0; i < namesAndValues.length; i += 2) {
            object.add((String) namesAndValues[i], json(namesAndValues[i + 1]));
        }
        return object;
    }

    private static JsonElement json(Object value) {
        if (value == null) {
            return JsonNull.INSTANCE;
        } else if (value instanceof JsonElement element) {
            return element;
        } else if (value instanceof ByteString bytes) {
            return new JsonPrimitive(HexFormat.of().formatHex(bytes.toByteArray()));
        } else if (value instanceof Boolean flag) {
            return new JsonPrimitive(flag);
        } else if (value instanceof Integer number) {
            return new JsonPrimitive(number);
        } else if (value instanceof List<?> list) {
            JsonArray array = new JsonArray();
            list.forEach(element -> array.add(json(element)));
            return array;
        } else if (value instanceof KeyValue pair) {
            return object("key", pair.getKey(), "value", pair.getValue(), "create", pair.getCreateRevision(),
                    "mod", pair.getModRevision(), "version", pair.getVersion(), "lease", pair.getLease());
        } else if (value instanceof Event event) {
            return object("type", event.getType() == Event.EventType.PUT ? "put" : "delete", "pair", event.getKv(),
                    "prev", event.hasPrevKv() ? event.getPrevKv() : null);
        }
        return new JsonPrimitive(value.toString());
    }

    static JsonObject at(ResponseHeader header, JsonObject result) {
        result.add("revision", json(header.getRevision()));
        return result;
    }

    static JsonObject of(RangeResponse response) {
        return object("pairs", response.getKvsList(), "count", response.getCount(), "more", response.getMore());
    }

    static JsonObject of(PutResponse response) {
        return object("prev", response.hasPrevKv() ? response.getPrevKv() : null);
    }

    static JsonObject of(DeleteRangeResponse response) {
        return object("deleted", response.getDeleted(), "prev", response.getPrevKvsList());
    }

    static JsonObject of(TxnResponse response) {
        return object("succeeded", response.getSucceeded(), "results", response.getResponsesList().stream()
                .map(each -> switch (each.getResponseCase()) {
                    case RESPONSE_RANGE -> of(each.getResponseRange());
                    case RESPONSE_PUT -> of(each.getResponsePut());
                    case RESPONSE_DELETE_RANGE -> of(each.getResponseDeleteRange());
                    default -> of(each.getResponseTxn());
                }).toList());
    }

    static JsonObject leader(KeyValue pair) {
        return object("key", pair.getKey(), "value", pair.getValue(), "token", pair.getCreateRevision());
    }

    static JsonObject error(Throwable thrown) {
        Throwable error = thrown instanceof CompletionException ? thrown.getCause() : thrown;
        if (!(error instanceof KvorumException known)) {
            return object("class", error instanceof CancellationException ? "cancelled" : "other", "text", error);
        }
        String kind = known instanceof RefusedException ? "refused"
                : known instanceof UnavailableException ? "unavailable" : "ambiguous";
        JsonObject result = object("class", kind, "code", known.code(), "text", known.getMessage());
        if (known instanceof CompactedException compacted && compacted.compactRevision() != 0) {
            result.add("compact_revision", json(compacted.compactRevision()));
        }
        return result;
    }
}
