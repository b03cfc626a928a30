package io.kvorum;

/** The request had no effect, and every member would reject a retry. */
public sealed class RefusedException extends KvorumException permits CompactedException {
    private static final long serialVersionUID = 1;

    /** An error with a gRPC status code, such as 7 for PERMISSION_DENIED, and a message. */
    public RefusedException(int code, String text) {
        super(code, text, null);
    }
}
