package io.kvorum;

import io.kvorum.proto.AuthenticateRequest;
import io.kvorum.proto.AuthenticateResponse;
import java.util.function.Consumer;

/** The user's token. One login at a time serves all calls and watches. */
final class Login {
    private static final long TIMEOUT_NANOS_MAX = 60 * Loop.SECOND;

    private final Loop loop;
    private final AuthenticateRequest credentials;
    private final Consumer<KvorumException> refused;
    private String token;
    private boolean pending;
    /** The attempts since the last success that were rate-limited. */
    private int rateLimits;
    /** The timeout of the next login. It doubles until one succeeds, because all members may be slow. */
    private long timeoutNanos = Calls.INTERNAL_TIMEOUT_NANOS;

    Login(Loop loop, AuthenticateRequest credentials, Consumer<KvorumException> refused) {
        this.loop = loop;
        this.credentials = credentials;
        this.refused = refused;
        this.token = credentials == null ? "" : null;
    }

    /** The token, which is empty if none is needed. If it is not known, returns null and logs in with these calls. */
    String token(Calls calls) {
        if (token == null && !pending) {
            pending = true;
            calls.call(Method.AUTHENTICATE, credentials, AuthenticateResponse.parser(), timeoutNanos)
                    .whenComplete((response, error) -> finished(calls, response, error));
        }
        return token;
    }

    /** Whether a request that carried {@code used} can succeed after the error. Drops a token that is the cause. */
    boolean renews(KvorumException error, String used) {
        boolean usersChanged = Errors.is(error, Errors.OLD_AUTH_REVISION);
        if (credentials == null || used == null) {
            return usersChanged; // The node identifies the user by the CURVE key, and does so again for each attempt.
        }
        boolean needsLogin = usersChanged || Errors.is(error, Errors.INVALID_TOKEN)
                || Errors.is(error, Errors.USER_EMPTY) && used.isEmpty();
        if (needsLogin && used.equals(token)) {
            token = null;
        }
        return needsLogin;
    }

    private void finished(Calls calls, AuthenticateResponse response, Throwable error) {
        pending = false;
        if (error == null || Errors.is(error, Errors.AUTH_NOT_ENABLED)) {
            token = error == null ? response.getToken() : "";
            rateLimits = 0;
            timeoutNanos = Calls.INTERNAL_TIMEOUT_NANOS;
            calls.discover();
        } else if (error instanceof RefusedException refusal) {
            refused.accept(refusal);
        } else if (error instanceof KvorumException failure && !Errors.isOutage(failure)) {
            calls.obstacle = failure;
            pending = true;
            loop.after(Backoff.LOGIN.nanos(++rateLimits), () -> pending = false);
        } else {
            timeoutNanos = Math.min(2 * timeoutNanos, TIMEOUT_NANOS_MAX);
        }
    }
}
