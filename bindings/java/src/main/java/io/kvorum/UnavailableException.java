package io.kvorum;

/** The request had no effect, and a retry can succeed. */
public final class UnavailableException extends KvorumException {
    private static final long serialVersionUID = 1;

    /** An error with a gRPC status code, such as 14 for UNAVAILABLE, and a message. */
    public UnavailableException(int code, String text) {
        super(code, text, null);
    }
}
