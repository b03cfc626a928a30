package io.kvorum;

/** The write may have been applied, or may still be, at most once. Read before you retry. */
public final class AmbiguousException extends KvorumException {
    private static final long serialVersionUID = 1;

    AmbiguousException(int code, String text, Throwable cause) {
        super(code, text, cause);
    }
}
