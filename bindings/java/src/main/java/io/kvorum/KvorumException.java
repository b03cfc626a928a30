package io.kvorum;

/** A failed request. Its class says what is known about the outcome. */
public abstract sealed class KvorumException extends RuntimeException
        permits RefusedException, UnavailableException, AmbiguousException {
    private static final long serialVersionUID = 1;
    private final int code;

    KvorumException(int code, String text, Throwable cause) {
        super(text, cause);
        this.code = code;
    }

    /** The gRPC status code. The message is etcd's text, wherever etcd has the error. */
    public int code() {
        return code;
    }
}
