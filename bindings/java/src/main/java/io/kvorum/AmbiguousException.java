package io.kvorum;

/** The write may have been applied, or may still be, at most once. Read before you retry. */
public final class AmbiguousException extends KvorumException {
    private static final long serialVersionUID = 1;

    /** An error with a gRPC status code, such as 4 for DEADLINE_EXCEEDED, and a message. */
    public AmbiguousException(int code, String text) {
        this(code, text, null);
    }

    AmbiguousException(int code, String text, Throwable cause) {
        super(code, text, cause);
    }
}
