package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.PutRequest;
import io.kvorum.proto.TxnRequest;
import io.kvorum.proto.TxnResponse;
import java.util.concurrent.CompletableFuture;

/** A won election. It is a lock with a value that others can observe; releasing it resigns. */
public final class Leadership extends Lock {
    Leadership(QueueEntry entry) {
        super(entry);
    }

    /** Changes the leader's value. It fails with a {@link RefusedException} if the leadership has ended. */
    public CompletableFuture<Void> proclaim(ByteString value) {
        TxnRequest request = Txn.when(entry.exists()).then(Op.put(
                PutRequest.newBuilder().setKey(entry.key).setValue(value).setLease(entry.lease.id()).build())).build();
        return entry.core.loop.start(() -> entry.core.calls
                .call(Method.TXN, request, TxnResponse.parser(), entry.contender.timeoutNanos())
                .thenAccept(response -> {
                    if (!response.getSucceeded()) {
                        throw new RefusedException(Errors.FAILED_PRECONDITION, "election: not leader");
                    }
                }));
    }

    public CompletableFuture<Void> proclaim(String value) {
        return proclaim(Arguments.utf8("value", value));
    }
}
