package io.kvorum;

import io.kvorum.proto.Compare;
import io.kvorum.proto.RequestOp;
import io.kvorum.proto.TxnRequest;
import java.util.List;
import java.util.stream.Stream;

/** An immutable builder of a transaction: {@code Txn.when(comparisons).then(operations).otherwise(operations)}. */
public final class Txn {
    private final TxnRequest request;

    private Txn(TxnRequest.Builder request) {
        this.request = request.build();
    }

    /** Starts a transaction that succeeds if all comparisons hold. Without any, it always does. */
    public static Txn when(Compare... comparisons) {
        return new Txn(TxnRequest.newBuilder().addAllCompare(List.of(comparisons)));
    }

    /** Adds operations for the case that it succeeds. */
    public Txn then(RequestOp... operations) {
        return new Txn(request.toBuilder().addAllSuccess(List.of(operations)));
    }

    /** Adds operations for the case that it does not. */
    public Txn otherwise(RequestOp... operations) {
        return new Txn(request.toBuilder().addAllFailure(List.of(operations)));
    }

    TxnRequest build() {
        return request;
    }

    static Method methodOf(TxnRequest request) {
        boolean readOnly = Stream.concat(request.getSuccessList().stream(), request.getFailureList().stream())
                .allMatch(RequestOp::hasRequestRange);
        return readOnly ? Method.READ_ONLY_TXN : Method.TXN;
    }
}
