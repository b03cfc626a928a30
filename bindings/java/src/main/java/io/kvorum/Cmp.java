package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.Compare;
import java.util.Objects;

/**
 * Builds the comparisons of a transaction, such as {@code Cmp.version(Keys.of("a")).equalTo(0)}. A missing key has
 * version, revisions and lease 0, and fails every comparison of its value.
 */
public final class Cmp {
    private Cmp() { }

    public static Value value(Keys keys) {
        return new Value(start(keys, Compare.CompareTarget.VALUE));
    }

    public static Numeric version(Keys keys) {
        return new Numeric(start(keys, Compare.CompareTarget.VERSION));
    }

    public static Numeric createRevision(Keys keys) {
        return new Numeric(start(keys, Compare.CompareTarget.CREATE));
    }

    public static Numeric modRevision(Keys keys) {
        return new Numeric(start(keys, Compare.CompareTarget.MOD));
    }

    public static Numeric lease(Keys keys) {
        return new Numeric(start(keys, Compare.CompareTarget.LEASE));
    }

    private static Compare start(Keys keys, Compare.CompareTarget target) {
        return Compare.newBuilder().setKey(keys.key()).setRangeEnd(keys.end()).setTarget(target).build();
    }

    /** A number of the keys, to be compared. */
    public static final class Numeric {
        private final Compare subject;

        private Numeric(Compare subject) {
            this.subject = subject;
        }

        public Compare equalTo(long operand) {
            return is(Compare.CompareResult.EQUAL, operand);
        }

        public Compare notEqualTo(long operand) {
            return is(Compare.CompareResult.NOT_EQUAL, operand);
        }

        public Compare lessThan(long operand) {
            return is(Compare.CompareResult.LESS, operand);
        }

        public Compare greaterThan(long operand) {
            return is(Compare.CompareResult.GREATER, operand);
        }

        private Compare is(Compare.CompareResult result, long operand) {
            Compare.Builder compare = subject.toBuilder().setResult(result);
            return (switch (subject.getTarget()) {
                case VERSION -> compare.setVersion(operand);
                case CREATE -> compare.setCreateRevision(operand);
                case MOD -> compare.setModRevision(operand);
                default -> compare.setLease(operand);
            }).build();
        }
    }

    /** The value of the keys, to be compared in byte order. */
    public static final class Value {
        private final Compare subject;

        private Value(Compare subject) {
            this.subject = subject;
        }

        public Compare equalTo(ByteString operand) {
            return is(Compare.CompareResult.EQUAL, operand);
        }

        public Compare equalTo(String operand) {
            return equalTo(Arguments.utf8("operand", operand));
        }

        public Compare notEqualTo(ByteString operand) {
            return is(Compare.CompareResult.NOT_EQUAL, operand);
        }

        public Compare notEqualTo(String operand) {
            return notEqualTo(Arguments.utf8("operand", operand));
        }

        public Compare lessThan(ByteString operand) {
            return is(Compare.CompareResult.LESS, operand);
        }

        public Compare greaterThan(ByteString operand) {
            return is(Compare.CompareResult.GREATER, operand);
        }

        private Compare is(Compare.CompareResult result, ByteString operand) {
            return subject.toBuilder().setResult(result).setValue(Objects.requireNonNull(operand, "operand")).build();
        }
    }
}
