package io.kvorum;

import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Classifies the errors of a node (docs/internals/protocol.md, "Errors"). */
final class Errors {
    static final int CANCELLED = 1;
    static final int INVALID_ARGUMENT = 3;
    static final int DEADLINE_EXCEEDED = 4;
    static final int NOT_FOUND = 5;
    static final int PERMISSION_DENIED = 7;
    static final int RESOURCE_EXHAUSTED = 8;
    static final int FAILED_PRECONDITION = 9;
    static final int ABORTED = 10;
    static final int OUT_OF_RANGE = 11;
    static final int UNIMPLEMENTED = 12;
    static final int UNAVAILABLE = 14;
    static final int UNAUTHENTICATED = 16;

    static final String COMPACTED = "etcdserver: mvcc: required revision has been compacted";
    static final String TOO_LARGE = "etcdserver: request is too large";
    static final String NO_LEADER = "etcdserver: no leader";
    static final String UNHEALTHY = "etcdserver: unhealthy cluster";
    static final String NOT_KEPT = "kvorum: the result of the write is no longer kept";
    static final String NO_SESSIONS = "kvorum: sessions need a newer release on every member";
    static final String TOO_MANY_REQUESTS = "etcdserver: too many requests";
    static final String LEASE_NOT_FOUND = "etcdserver: requested lease not found";
    static final String OTHER_CLUSTER = "the node belongs to another cluster";
    static final String KEY_REFUSED = "the client's CURVE key is not allowed";
    static final String SESSION_NOT_FOUND = "kvorum: session not found";
    static final String AUTH_NOT_ENABLED = "etcdserver: authentication is not enabled";
    static final String USER_EMPTY = "etcdserver: user name is empty";
    static final String INVALID_TOKEN = "etcdserver: invalid auth token";
    static final String OLD_AUTH_REVISION = "etcdserver: revision of auth store is old";

    private static final Set<Integer> REFUSED_CODES = Set.of(3, 5, 6, 7, 9, 11, 12, 16);
    private static final Set<String> REFUSED_TEXTS = Set.of(
            "auth: authentication failed, password was given for no password user",
            "etcdserver: re-configuration failed due to not enough started members",
            "grpc: error unmarshalling request",
            "etcdserver: corrupt cluster");
    private static final Set<String> UNAVAILABLE_TEXTS =
            Set.of(NO_LEADER, UNHEALTHY, "kvorum: the server or its proxy has not accepted the request");
    private static final Pattern RPC_ERROR = Pattern.compile("rpc error: code = (\\w+) desc = (.*)", Pattern.DOTALL);
    private static final Map<String, Integer> RPC_CODES = Map.of("InvalidArgument", INVALID_ARGUMENT,
            "PermissionDenied", PERMISSION_DENIED, "Unauthenticated", UNAUTHENTICATED, "OutOfRange", OUT_OF_RANGE);

    private Errors() { }

    static KvorumException of(int code, String text) {
        if (text.equals(COMPACTED)) {
            return new CompactedException(0);
        }
        if (REFUSED_CODES.contains(code) || REFUSED_TEXTS.contains(text)) {
            return new RefusedException(code, text);
        }
        if (code == RESOURCE_EXHAUSTED || UNAVAILABLE_TEXTS.contains(text)) {
            return new UnavailableException(code, text);
        }
        return new AmbiguousException(code, text, null);
    }

    /** Whether the error shows that its node cannot serve. UNHEALTHY has the same code, but is about the cluster. */
    static boolean failsOver(KvorumException error) {
        return error.code() == UNAVAILABLE && !is(error, UNHEALTHY);
    }

    /** Whether a call has ended because no member has served it in time, so that another call can succeed. */
    static boolean isOutage(KvorumException error) {
        return failsOver(error) || error instanceof UnavailableException && error.code() == DEADLINE_EXCEEDED;
    }

    /** The error of a write in doubt that has ended with {@code error}, which suggests that it was not applied. */
    static AmbiguousException ambiguous(KvorumException error) {
        if (error.code() == DEADLINE_EXCEEDED || error.code() == CANCELLED) {
            String text = "the write may have been applied: " + error.getMessage();
            return new AmbiguousException(error.code(), text, error);
        }
        if (is(error, SESSION_NOT_FOUND)) {
            return new AmbiguousException(ABORTED, NOT_KEPT, error);
        }
        String text = "kvorum: the write may have been applied, and its retry failed: " + error.getMessage();
        return new AmbiguousException(UNAVAILABLE, text, error);
    }

    /** The error for the {@code cancel_reason} of a watch. */
    static KvorumException ofCancelReason(String reason) {
        Matcher rpc = RPC_ERROR.matcher(reason);
        return rpc.matches()
                ? new RefusedException(RPC_CODES.getOrDefault(rpc.group(1), FAILED_PRECONDITION), rpc.group(2))
                : new RefusedException(FAILED_PRECONDITION, reason);
    }

    static RefusedException otherCluster(Address address) {
        return new RefusedException(FAILED_PRECONDITION, address + ": " + OTHER_CLUSTER + " (its cluster ID differs)");
    }

    static RefusedException refusedKey(Address address) {
        return new RefusedException(PERMISSION_DENIED, address + ": " + KEY_REFUSED);
    }

    static boolean isRefusedKey(Throwable error) {
        return error instanceof RefusedException && error.getMessage().endsWith(KEY_REFUSED);
    }

    static UnavailableException closed() {
        return new UnavailableException(CANCELLED, "the client is closed");
    }

    static boolean is(Throwable error, String text) {
        return error != null && text.equals(unwrap(error).getMessage());
    }

    static Throwable unwrap(Throwable error) {
        return error instanceof CompletionException && error.getCause() != null ? error.getCause() : error;
    }

    /** Waits for the future, and throws its error without the wrapper that {@code join} adds. */
    static <T> T join(CompletableFuture<T> future) {
        try {
            return future.join();
        } catch (CompletionException e) {
            throw e.getCause() instanceof RuntimeException cause ? cause : e;
        }
    }
}
