package io.kvorum;

/** The revision that a read or a watch needs has been compacted. */
public final class CompactedException extends RefusedException {
    private static final long serialVersionUID = 1;
    private final long compactRevision;

    /** An error with etcd's code and text. See {@link #compactRevision}. */
    public CompactedException(long compactRevision) {
        super(Errors.OUT_OF_RANGE, Errors.COMPACTED);
        this.compactRevision = compactRevision;
    }

    /** The oldest revision that can be watched, or 0 if the error is not a watch's. */
    public long compactRevision() {
        return compactRevision;
    }
}
