package io.kvorum.driver;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.protobuf.ByteString;
import io.kvorum.Cmp;
import io.kvorum.Keys;
import io.kvorum.Op;
import io.kvorum.Txn;
import io.kvorum.proto.Compare;
import io.kvorum.proto.DeleteRangeRequest;
import io.kvorum.proto.PutRequest;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.RequestOp;
import io.kvorum.proto.WatchCreateRequest;
import java.time.Duration;
import java.util.Locale;
import java.util.function.Function;
import java.util.stream.Stream;

/** The fields of a command, and the requests that they describe. An absent field is zero, empty or false. */
record Fields(JsonObject json) {
    boolean has(String name) {
        return json.has(name) && !json.get(name).isJsonNull();
    }

    String text(String name) {
        return has(name) ? json.get(name).getAsString() : "";
    }

    long number(String name) {
        return has(name) ? json.get(name).getAsLong() : 0;
    }

    boolean flag(String name) {
        return has(name) && json.get(name).getAsBoolean();
    }

    ByteString bytes(String name) {
        return ByteString.fromHex(text(name));
    }

    Stream<JsonElement> list(String name) {
        return has(name) ? json.getAsJsonArray(name).asList().stream() : Stream.empty();
    }

    Stream<Fields> objects(String name) {
        return list(name).map(element -> new Fields(element.getAsJsonObject()));
    }

    Duration ttl() {
        return Duration.ofSeconds(has("ttl") ? number("ttl") : 60);
    }

    Duration timeout() {
        return Duration.ofMillis(has("timeout_ms") ? number("timeout_ms") : Long.MAX_VALUE);
    }

    Keys keys() {
        return flag("prefix") ? Keys.prefix(bytes("key")) : new Keys(bytes("key"), bytes("end"));
    }

    RangeRequest range() {
        RangeRequest.Builder request = keys().rangeRequest().setRevision(number("revision")).setLimit(number("limit"))
                .setSerializable(flag("serializable")).setKeysOnly(flag("keys_only")).setCountOnly(flag("count_only"));
        if (has("sort_order")) {
            request.setSortOrder(RangeRequest.SortOrder.valueOf(constant("sort_order")));
        }
        if (has("sort_target")) {
            request.setSortTarget(RangeRequest.SortTarget.valueOf(constant("sort_target")));
        }
        return request.build();
    }

    PutRequest put() {
        return PutRequest.newBuilder().setKey(bytes("key")).setValue(bytes("value")).setLease(number("lease"))
                .setPrevKv(flag("prev_kv")).build();
    }

    DeleteRangeRequest delete() {
        return keys().deleteRequest().setPrevKv(flag("prev_kv")).build();
    }

    WatchCreateRequest watch() {
        WatchCreateRequest.Builder request =
                keys().watchRequest().setStartRevision(number("revision")).setPrevKv(flag("prev_kv"));
        if (has("filter")) {
            request.addFilters(WatchCreateRequest.FilterType.valueOf(constant("filter")));
        }
        return request.build();
    }

    Txn txn(Function<String, Compare> held) {
        return Txn.when(objects("if").map(each -> each.compare(held)).toArray(Compare[]::new))
                .then(objects("then").map(each -> each.operation(held)).toArray(RequestOp[]::new))
                .otherwise(objects("else").map(each -> each.operation(held)).toArray(RequestOp[]::new));
    }

    private RequestOp operation(Function<String, Compare> held) {
        return switch (text("op")) {
            case "get" -> Op.get(range());
            case "put" -> Op.put(put());
            case "delete" -> Op.delete(delete());
            case "txn" -> Op.txn(txn(held));
            default -> throw unknown("op");
        };
    }

    private Compare compare(Function<String, Compare> held) {
        return has("held") ? held.apply(text("held")) : switch (text("target")) {
            case "value" -> compare(Cmp.value(keys()));
            case "version" -> compare(Cmp.version(keys()));
            case "create" -> compare(Cmp.createRevision(keys()));
            case "mod" -> compare(Cmp.modRevision(keys()));
            case "lease" -> compare(Cmp.lease(keys()));
            default -> throw unknown("target");
        };
    }

    private Compare compare(Cmp.Value subject) {
        return switch (text("is")) {
            case "=" -> subject.equalTo(bytes("operand"));
            case "!=" -> subject.notEqualTo(bytes("operand"));
            case "<" -> subject.lessThan(bytes("operand"));
            case ">" -> subject.greaterThan(bytes("operand"));
            default -> throw unknown("is");
        };
    }

    private Compare compare(Cmp.Numeric subject) {
        return switch (text("is")) {
            case "=" -> subject.equalTo(number("operand"));
            case "!=" -> subject.notEqualTo(number("operand"));
            case "<" -> subject.lessThan(number("operand"));
            case ">" -> subject.greaterThan(number("operand"));
            default -> throw unknown("is");
        };
    }

    private String constant(String name) {
        return text(name).toUpperCase(Locale.ROOT);
    }

    IllegalArgumentException unknown(String name) {
        return new IllegalArgumentException("unknown " + name + ": " + text(name));
    }
}
