package io.kvorum;

import com.google.protobuf.MessageLite;
import com.google.protobuf.Parser;
import java.util.concurrent.CompletableFuture;

/** A request and the state of its attempts. It completes on the I/O thread, so the application never sees it. */
class Call<T> extends CompletableFuture<T> {
    final Method method;
    final Parser<T> parser;
    byte[] payload;

    /** The link of the attempt in flight, or null. */
    Link link;
    long id;
    long sentAt;
    String token;
    Session session;
    int attempts;
    /** Whether an earlier attempt may have been applied. */
    boolean inDoubt;
    KvorumException lastError;
    /** The error with which a node has responded to the last attempt, or null. */
    KvorumException rejection;
    /** The attempts that a node has refused. The first is no result yet: it asks for a new token or session. */
    int refusals;

    Call(Method method, MessageLite request, Parser<T> parser) {
        this.method = method;
        this.payload = request.toByteArray();
        this.parser = parser;
    }

    boolean isWrite() {
        return method.resend != Method.Resend.ALWAYS;
    }

    boolean isResendable() {
        return !isWrite() || session != null;
    }

    /** Writes the records of an attempt. */
    void send(Connection connection, int slot) {
        if (method.resend == Method.Resend.IN_SESSION) {
            connection.sendWrite(session, method.number, slot, id, payload);
        } else {
            connection.send(method.number, WireRecord.CALL, slot, id, payload);
        }
    }

    /** Tells the node that no one waits for the attempt in flight. It drops a read, and then sends no response. */
    void cancelAttempt() {
        if (!isWrite() && link.hello.getCancellation()) {
            link.connection.send(method.number, WireRecord.STREAM_CLOSE, 0, id, new byte[0]);
        }
    }

    /** Handles a record with status 0. */
    void receive(WireRecord record) {
        if (record.kind() != WireRecord.REPLY) {
            throw record.unexpected();
        }
        complete(record.parse(parser));
    }

    /** Whether an error can arrive in a record of this kind. */
    boolean acceptsError(int kind) {
        return kind == WireRecord.REPLY || kind == WireRecord.RECORDED_ERROR && session != null;
    }

    /** Fails with the error, or as ambiguous if an attempt may have been applied. */
    void giveUp(KvorumException error) {
        boolean uncertain = isWrite() && (inDoubt || link != null);
        completeExceptionally(uncertain && !(error instanceof AmbiguousException) ? Errors.ambiguous(error) : error);
    }

    /**
     * The node's error that the call reports if its deadline passes before the next attempt, or null. It is never an
     * ambiguous one, so that a read in an outage is unavailable wherever the deadline falls.
     */
    KvorumException lastRejection() {
        boolean isFirstRefusal = rejection instanceof RefusedException && refusals == 1;
        if (inDoubt || isFirstRefusal || rejection instanceof AmbiguousException) {
            return null;
        }
        return Errors.is(rejection, Errors.SESSION_NOT_FOUND)
                ? new UnavailableException(Errors.UNAVAILABLE, Errors.SESSION_NOT_FOUND) : rejection;
    }
}
