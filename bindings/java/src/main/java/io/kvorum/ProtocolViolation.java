package io.kvorum;

/** A node sent something that the protocol does not allow. The connection ends. */
final class ProtocolViolation extends RuntimeException {
    private static final long serialVersionUID = 1;

    ProtocolViolation(String what) {
        super("protocol violation: " + what);
    }
}
