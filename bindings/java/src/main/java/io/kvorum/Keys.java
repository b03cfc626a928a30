package io.kvorum;

import com.google.protobuf.ByteString;
import io.kvorum.proto.DeleteRangeRequest;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.WatchCreateRequest;
import java.util.Objects;

/**
 * A selection of keys: one key, a prefix or a range. Text is encoded as UTF-8.
 *
 * @param key the first key
 * @param end the protocol's {@code range_end}: empty for one key, and one zero byte for no upper bound
 */
public record Keys(ByteString key, ByteString end) {
    static final ByteString ZERO = ByteString.copyFrom(new byte[1]);

    public Keys {
        Objects.requireNonNull(key, "key");
        Objects.requireNonNull(end, "end");
    }

    public static Keys of(ByteString key) {
        return new Keys(key, ByteString.EMPTY);
    }

    public static Keys of(String key) {
        return of(Arguments.utf8("key", key));
    }

    /** The keys that start with the prefix. An empty prefix selects all keys. */
    public static Keys prefix(ByteString prefix) {
        for (int last = Objects.requireNonNull(prefix, "prefix").size() - 1; last >= 0; last--) {
            if (prefix.byteAt(last) != (byte) 0xff) {
                byte[] end = prefix.substring(0, last + 1).toByteArray();
                end[last]++;
                return new Keys(prefix, ByteString.copyFrom(end));
            }
        }
        return new Keys(prefix.isEmpty() ? ZERO : prefix, ZERO);
    }

    public static Keys prefix(String prefix) {
        return prefix(Arguments.utf8("prefix", prefix));
    }

    /** The keys from {@code key} up to but excluding {@code end}, in byte order. An empty key is the start. */
    public static Keys range(ByteString key, ByteString end) {
        if (Objects.requireNonNull(end, "end").isEmpty()) {
            throw new IllegalArgumentException("end must not be empty; one zero byte means no upper bound");
        }
        return new Keys(Objects.requireNonNull(key, "key").isEmpty() ? ZERO : key, end);
    }

    public static Keys range(String key, String end) {
        return range(Arguments.utf8("key", key), Arguments.utf8("end", end));
    }

    /** A request for these keys, to which you can add options. */
    public RangeRequest.Builder rangeRequest() {
        return RangeRequest.newBuilder().setKey(key).setRangeEnd(end);
    }

    public DeleteRangeRequest.Builder deleteRequest() {
        return DeleteRangeRequest.newBuilder().setKey(key).setRangeEnd(end);
    }

    public WatchCreateRequest.Builder watchRequest() {
        return WatchCreateRequest.newBuilder().setKey(key).setRangeEnd(end);
    }
}
