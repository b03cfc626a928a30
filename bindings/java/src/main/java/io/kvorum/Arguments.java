package io.kvorum;

import com.google.protobuf.ByteString;
import java.time.Duration;
import java.util.Objects;

/** Checks and converts the arguments of public methods. */
final class Arguments {
    /** Longer durations count as this one, so that sums of nanoseconds cannot overflow. */
    static final Duration FOREVER = Duration.ofDays(100 * 365);
    static final long FOREVER_NANOS = FOREVER.toNanos();

    private Arguments() { }

    static long nanos(String name, Duration duration) {
        if (Objects.requireNonNull(duration, name).isNegative() || duration.isZero()) {
            throw new IllegalArgumentException(name + " must be positive, not " + duration);
        }
        return duration.compareTo(FOREVER) > 0 ? FOREVER_NANOS : duration.toNanos();
    }

    static long seconds(String name, Duration duration) {
        nanos(name, duration);
        if (duration.getNano() != 0) {
            throw new IllegalArgumentException(name + " must be whole seconds, not " + duration);
        }
        return duration.getSeconds();
    }

    static long revision(long revision) {
        if (revision < 0) {
            throw new IllegalArgumentException("revision must not be negative, not " + revision);
        }
        return revision;
    }

    /** Encodes text. Java would silently replace an unpaired surrogate, and so merge different keys. */
    static ByteString utf8(String name, String text) {
        Objects.requireNonNull(text, name);
        for (int at = 0; at < text.length(); at++) {
            if (Character.isSurrogate(text.charAt(at)) && !Character.isSupplementaryCodePoint(text.codePointAt(at++))) {
                throw new IllegalArgumentException(name + " has an unpaired surrogate at index " + (at - 1));
            }
        }
        return ByteString.copyFromUtf8(text);
    }
}
