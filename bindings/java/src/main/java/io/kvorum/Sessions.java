package io.kvorum;

import io.kvorum.proto.SessionOpenRequest;
import io.kvorum.proto.SessionOpenResponse;

/** Opens the client's session when a write needs one, and does without while the cluster has none to give. */
final class Sessions {
    private final Loop loop;
    private final Calls calls;
    private final Options options;
    private Session current;
    private boolean opening;
    private long notBefore;

    Sessions(Loop loop, Calls calls, Options options) {
        this.loop = loop;
        this.calls = calls;
        this.options = options;
    }

    /** Whether new writes can be sent on the link. If not, a session is being opened. */
    boolean prepare(Link link) {
        if (current != null || !options.exactlyOnce() || !link.hello.getSessions() || loop.now() < notBefore) {
            return true;
        }
        if (!opening) {
            opening = true;
            calls.call(Method.SESSION_OPEN, SessionOpenRequest.getDefaultInstance(), SessionOpenResponse.parser(),
                    Calls.INTERNAL_TIMEOUT_NANOS).whenComplete(this::opened);
        }
        return false;
    }

    private void opened(SessionOpenResponse response, Throwable error) {
        opening = false;
        if (error == null) {
            current = new Session(response.getSession().toByteArray());
        } else if (error instanceof KvorumException failure && !Errors.isOutage(failure)
                && !Errors.is(failure, Errors.TOO_MANY_REQUESTS)) {
            // Meanwhile writes are sent once. If the cause affects them too, they report it themselves.
            boolean oldCluster = Errors.is(failure, Errors.NO_SESSIONS) || failure.code() == Errors.UNIMPLEMENTED;
            notBefore = loop.now() + (oldCluster ? 10 * Loop.SECOND : Loop.SECOND);
        }
    }

    /** The session for a new write on the link, or null. */
    Session on(Link link) {
        return link.hello.getSessions() ? current : null;
    }

    void expired(Session session) {
        if (current == session) {
            current = null;
        }
    }
}
