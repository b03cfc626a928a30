package io.kvorum;

import io.kvorum.proto.DeleteRangeRequest;
import io.kvorum.proto.PutRequest;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.RequestOp;

/** Builds the operations of a transaction. They correspond to the methods of {@link Client}. */
public final class Op {
    private Op() { }

    public static RequestOp get(RangeRequest request) {
        return RequestOp.newBuilder().setRequestRange(request).build();
    }

    public static RequestOp get(Keys keys) {
        return get(keys.rangeRequest().build());
    }

    public static RequestOp put(PutRequest request) {
        return RequestOp.newBuilder().setRequestPut(request).build();
    }

    public static RequestOp put(String key, String value) {
        return put(putRequest(key, value).build());
    }

    /** Puts a key that is deleted when the lease ends. */
    public static RequestOp put(String key, String value, Lease lease) {
        return put(putRequest(key, value).setLease(lease.id()).build());
    }

    public static RequestOp delete(DeleteRangeRequest request) {
        return RequestOp.newBuilder().setRequestDeleteRange(request).build();
    }

    public static RequestOp delete(Keys keys) {
        return delete(keys.deleteRequest().build());
    }

    public static RequestOp txn(Txn nested) {
        return RequestOp.newBuilder().setRequestTxn(nested.build()).build();
    }

    static PutRequest.Builder putRequest(String key, String value) {
        return PutRequest.newBuilder().setKey(Arguments.utf8("key", key)).setValue(Arguments.utf8("value", value));
    }
}
