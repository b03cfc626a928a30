package io.kvorum;

import java.util.LinkedHashSet;
import java.util.Set;

/** A session for exactly-once writes, and the IDs of its writes whose results the client still needs. */
final class Session {
    final byte[] secret;
    /** In ascending order, because a write is added when it gets its ID. */
    final Set<Long> pending = new LinkedHashSet<>();

    Session(byte[] secret) {
        this.secret = secret;
    }

    long lowestPending() {
        return pending.iterator().next();
    }
}
