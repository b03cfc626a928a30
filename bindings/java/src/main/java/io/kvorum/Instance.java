package io.kvorum;

import com.google.protobuf.ByteString;
import java.util.concurrent.CompletableFuture;

/**
 * A registered instance of a {@link Service}. If its lease is lost or its key is deleted, it registers again as soon
 * as the cluster responds, and logs a warning while it cannot.
 */
public final class Instance implements AutoCloseable {
    private final Registration registration;
    private final ByteString key;

    Instance(Registration registration, ByteString key) {
        this.registration = registration;
        this.key = key;
    }

    /** The instance's key within its namespace. */
    public ByteString key() {
        return key;
    }

    /**
     * Removes the instance by revoking its lease, and waits for that. An outage is no error: the client goes on trying
     * in the background, and the lease is no longer renewed. After the client is closed, this does nothing.
     */
    @Override
    public void close() {
        CompletableFuture<Void> ended;
        try {
            ended = registration.core.loop.start(registration::end);
        } catch (IllegalStateException clientIsClosed) {
            return;
        }
        Errors.join(ended);
    }
}
