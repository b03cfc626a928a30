package io.kvorum;

import io.kvorum.proto.Event;
import java.lang.System.Logger.Level;
import java.util.List;

/** Receives the events of a watch. Calls are made one at a time and in order, on a callback thread, and may block. */
@FunctionalInterface
public interface WatchListener {
    /** One or more whole revisions. If this method throws, the exception is logged and the watch continues. */
    void onEvents(List<Event> events);

    /** The watch has ended, for example with a {@link CompactedException}. By default the error is logged. */
    default void onError(KvorumException error) {
        Loop.LOG.log(Level.WARNING, "a watch has failed", error);
    }
}
