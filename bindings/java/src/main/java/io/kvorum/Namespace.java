package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.Compare;
import io.kvorum.proto.DeleteRangeRequest;
import io.kvorum.proto.DeleteRangeResponse;
import io.kvorum.proto.Event;
import io.kvorum.proto.KeyValue;
import io.kvorum.proto.LeaseTimeToLiveResponse;
import io.kvorum.proto.PutRequest;
import io.kvorum.proto.PutResponse;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.RequestOp;
import io.kvorum.proto.ResponseOp;
import io.kvorum.proto.TxnRequest;
import io.kvorum.proto.TxnResponse;
import io.kvorum.proto.WatchCreateRequest;
import java.util.List;
import java.util.function.UnaryOperator;

/** Adds a prefix to the keys of requests, and strips it from those of responses. An empty one changes nothing. */
record Namespace(ByteString prefix) {
    static final Namespace NONE = new Namespace(ByteString.EMPTY);

    Namespace nested(ByteString inner) {
        return new Namespace(prefix.concat(inner));
    }

    /**
     * A single empty key stays empty, so that the node refuses it as it does without a namespace. A range from one zero
     * byte starts at the empty key, unless it is the range of that byte as a prefix.
     */
    Keys add(Keys keys) {
        if (prefix.isEmpty() || keys.key().isEmpty() && keys.end().isEmpty()) {
            return keys;
        }
        ByteString end = keys.end().equals(Keys.ZERO) ? Keys.prefix(prefix).end()
                : keys.end().isEmpty() ? keys.end() : prefix.concat(keys.end());
        boolean fromStart = keys.key().equals(Keys.ZERO) && !end.isEmpty() && !keys.equals(Keys.prefix(Keys.ZERO));
        return new Keys(fromStart ? prefix : prefix.concat(keys.key()), end);
    }

    RangeRequest add(RangeRequest request) {
        if (prefix.isEmpty()) {
            return request;
        }
        Keys keys = add(new Keys(request.getKey(), request.getRangeEnd()));
        return request.toBuilder().setKey(keys.key()).setRangeEnd(keys.end()).build();
    }

    PutRequest add(PutRequest request) {
        return prefix.isEmpty() ? request : request.toBuilder().setKey(add(Keys.of(request.getKey())).key()).build();
    }

    DeleteRangeRequest add(DeleteRangeRequest request) {
        if (prefix.isEmpty()) {
            return request;
        }
        Keys keys = add(new Keys(request.getKey(), request.getRangeEnd()));
        return request.toBuilder().setKey(keys.key()).setRangeEnd(keys.end()).build();
    }

    /** A watch accepts a single empty key, which is the prefix itself. */
    WatchCreateRequest add(WatchCreateRequest request) {
        if (prefix.isEmpty()) {
            return request;
        }
        Keys keys = add(new Keys(request.getKey(), request.getRangeEnd()));
        return request.toBuilder().setKey(keys.key().isEmpty() ? prefix : keys.key()).setRangeEnd(keys.end()).build();
    }

    TxnRequest add(TxnRequest request) {
        return prefix.isEmpty() ? request : TxnRequest.newBuilder()
                .addAllCompare(each(request.getCompareList(), this::add))
                .addAllSuccess(each(request.getSuccessList(), this::add))
                .addAllFailure(each(request.getFailureList(), this::add)).build();
    }

    private Compare add(Compare compare) {
        Keys keys = add(new Keys(compare.getKey(), compare.getRangeEnd()));
        return compare.toBuilder().setKey(keys.key()).setRangeEnd(keys.end()).build();
    }

    private RequestOp add(RequestOp op) {
        return switch (op.getRequestCase()) {
            case REQUEST_RANGE -> Op.get(add(op.getRequestRange()));
            case REQUEST_PUT -> Op.put(add(op.getRequestPut()));
            case REQUEST_DELETE_RANGE -> Op.delete(add(op.getRequestDeleteRange()));
            case REQUEST_TXN -> op.toBuilder().setRequestTxn(add(op.getRequestTxn())).build();
            case REQUEST_NOT_SET -> op;
        };
    }

    ByteString strip(ByteString key) {
        return key.substring(prefix.size());
    }

    KeyValue strip(KeyValue pair) {
        return prefix.isEmpty() ? pair : pair.toBuilder().setKey(strip(pair.getKey())).build();
    }

    RangeResponse strip(RangeResponse response) {
        return prefix.isEmpty() ? response
                : response.toBuilder().clearKvs().addAllKvs(each(response.getKvsList(), this::strip)).build();
    }

    PutResponse strip(PutResponse response) {
        return prefix.isEmpty() || !response.hasPrevKv() ? response
                : response.toBuilder().setPrevKv(strip(response.getPrevKv())).build();
    }

    DeleteRangeResponse strip(DeleteRangeResponse response) {
        return prefix.isEmpty() ? response : response.toBuilder().clearPrevKvs()
                .addAllPrevKvs(each(response.getPrevKvsList(), this::strip)).build();
    }

    TxnResponse strip(TxnResponse response) {
        return prefix.isEmpty() ? response : response.toBuilder().clearResponses()
                .addAllResponses(each(response.getResponsesList(), this::strip)).build();
    }

    private ResponseOp strip(ResponseOp op) {
        ResponseOp.Builder stripped = op.toBuilder();
        return (switch (op.getResponseCase()) {
            case RESPONSE_RANGE -> stripped.setResponseRange(strip(op.getResponseRange()));
            case RESPONSE_PUT -> stripped.setResponsePut(strip(op.getResponsePut()));
            case RESPONSE_DELETE_RANGE -> stripped.setResponseDeleteRange(strip(op.getResponseDeleteRange()));
            case RESPONSE_TXN -> stripped.setResponseTxn(strip(op.getResponseTxn()));
            case RESPONSE_NOT_SET -> stripped;
        }).build();
    }

    /** The lease's keys outside the namespace are left out. */
    LeaseTimeToLiveResponse strip(LeaseTimeToLiveResponse response) {
        return prefix.isEmpty() ? response : response.toBuilder().clearKeys().addAllKeys(
                response.getKeysList().stream().filter(key -> key.startsWith(prefix)).map(this::strip).toList())
                .build();
    }

    List<Event> strip(List<Event> events) {
        return prefix.isEmpty() ? events : each(events, event -> {
            Event.Builder stripped = event.toBuilder().setKv(strip(event.getKv()));
            return (event.hasPrevKv() ? stripped.setPrevKv(strip(event.getPrevKv())) : stripped).build();
        });
    }

    private static <T> List<T> each(List<T> items, UnaryOperator<T> change) {
        return items.stream().map(change).toList();
    }
}
