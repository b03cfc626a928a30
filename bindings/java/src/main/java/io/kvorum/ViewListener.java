package io.kvorum;

import com.google.protobuf.ByteString;
import java.util.Map;
import java.util.Optional;

/** Receives the changes of a {@link View}. Calls are made one at a time and in order, on a callback thread. */
@FunctionalInterface
public interface ViewListener {
    /**
     * The view shows one or more new revisions, and applies no other until this method returns. If it throws, the
     * exception is logged and the view continues.
     *
     * @param changes the changed keys without the prefix, each with its latest value, or empty if it is deleted
     */
    void onChange(Map<ByteString, Optional<ByteString>> changes);
}
