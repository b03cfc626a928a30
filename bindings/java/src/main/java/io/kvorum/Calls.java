package io.kvorum;

import com.google.protobuf.ByteString;
import com.google.protobuf.MessageLite;
import com.google.protobuf.Parser;
import io.kvorum.proto.HelloResponse;
import io.kvorum.proto.MemberListRequest;
import io.kvorum.proto.MemberListResponse;
import io.kvorum.proto.SessionCloseRequest;
import io.kvorum.proto.SessionCloseResponse;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/**
 * Sends calls to one member at a time, fails over, and decides what is sent again (docs/internals/protocol.md, "Rules
 * for clients" and "Exactly-once writes").
 *
 * <pre>
 * submit ──▶ waiting ──▶ in flight ──▶ done
 *               ▲            │
 *               └─ back-off ◀┘  if the attempt had no effect, or repeating it is harmless
 * </pre>
 *
 * <p>A write that may have been applied is sent again only with its session and ID. Any other attempt is a new request
 * with a new ID. A link that the client leaves stays open until its calls have ended.
 */
final class Calls implements Connection.Handler {
    static final long INTERNAL_TIMEOUT_NANOS = 5 * Loop.SECOND;
    private static final int IN_FLIGHT_MAX = 2048;
    private static final long IN_FLIGHT_BYTES_MAX = 8 << 20;
    /** A deadline that passes sooner than this after the attempt says nothing about the member. */
    private static final long SUSPICIOUS_NANOS = 400 * Loop.MILLISECOND;
    /** How long the members that do not respond can make up for one that refuses the client. */
    private static final long REFUSAL_NANOS = 5 * Loop.SECOND;

    final Members members;
    final Login login;
    /** The latest reason why calls cannot be sent, for the message of a deadline. */
    KvorumException obstacle;
    /** Null for renewals. */
    Health health;

    private final Loop loop;
    private final Options options;
    private final Sessions sessions;
    private final Scout scout;
    private final Consumer<KvorumException> refused;
    private final Map<Connection, Link> links = new HashMap<>();
    private final Set<Call<?>> unfinished = new LinkedHashSet<>();
    private final Set<Call<?>> urgent = new LinkedHashSet<>();
    private final Set<Call<?>> waiting = new LinkedHashSet<>();
    private final Set<Call<?>> newWrites = new LinkedHashSet<>();
    /** The endpoints whose dial has failed since the client was last accepted or its calls were refused. */
    private final Set<Members.Member> tried = new HashSet<>();
    /** The endpoints that have refused their latest dial, with the reason. */
    private final Map<Members.Member, KvorumException> refusing = new LinkedHashMap<>();
    private long refusingSince;
    private Link current;
    /** The Hello of the latest refresh of the members. */
    private CompletableFuture<HelloResponse> refresh;
    private boolean backingOff;
    private boolean closed;
    private long lastId;

    /** {@code refused} is told if the cluster rejects the client itself: its password, key, version or cluster ID. */
    Calls(Loop loop, Options options, Members members, Login login, Consumer<KvorumException> refused) {
        this.loop = loop;
        this.options = options;
        this.refused = refused;
        this.members = members;
        this.login = login;
        sessions = new Sessions(loop, this, options);
        scout = new Scout(loop, members, options.curve(), this::askForMembers);
    }

    <T> Call<T> call(Method method, MessageLite request, Parser<T> parser, long timeoutNanos) {
        return submit(new Call<>(method, request, parser), timeoutNanos);
    }

    <T> Call<T> submit(Call<T> call, long timeoutNanos) {
        if (closed) {
            call.giveUp(Errors.closed());
            return call;
        }
        Loop.Timer deadline = loop.after(timeoutNanos, () -> expire(call));
        unfinished.add(call);
        queueOf(call).add(call);
        call.whenComplete((response, error) -> {
            deadline.cancel();
            unfinished.remove(call);
            if (call.link == null) {
                queueOf(call).remove(call);
            } else if (error != null) {
                call.cancelAttempt();
            }
            detach(call);
            leaveSession(call);
        });
        return call;
    }

    private Set<Call<?>> queueOf(Call<?> call) {
        boolean newWrite = call.method.resend == Method.Resend.IN_SESSION && !call.inDoubt;
        return call.method.isUrgent() ? urgent : newWrite ? newWrites : waiting;
    }

    /** Asks for the members that a node shows only after a login. */
    void discover() {
        if (options.discover()) {
            repeatHello();
        }
    }

    private CompletableFuture<HelloResponse> repeatHello() {
        Call<HelloResponse> hello = new Call<>(Method.HELLO, Link.HELLO, HelloResponse.parser()) {
            @Override
            void receive(WireRecord record) {
                if (link == current) {
                    learn(link, record.parse(parser));
                }
                super.receive(record);
            }
        };
        return submit(hello, INTERNAL_TIMEOUT_NANOS);
    }

    /**
     * Asks for the members again. It reconnects if necessary, because the client may only watch or renew, but only once
     * the scout has reached the cluster. After a failure the old list stays.
     */
    void refreshMembers() {
        if (!options.discover() || !members.wasReached()) {
            return;
        }
        if (current == null || current.hello == null) {
            scout.search();
        } else {
            askForMembers();
        }
    }

    private void askForMembers() {
        refresh = repeatHello();
        refresh.thenAccept(hello -> {
            if (hello.getMembersCount() > 1) {
                return;
            }
            // Either the cluster has one member, or the token has expired. MemberList needs a login and settles both.
            call(Method.MEMBER_LIST, MemberListRequest.getDefaultInstance(), MemberListResponse.parser(),
                    INTERNAL_TIMEOUT_NANOS).thenAccept(members::keepOnly);
        });
    }

    /** The link for new requests. Returns null and connects if there is none yet. */
    Link link() {
        return link(true);
    }

    /** The same without connecting. */
    Link readyLink() {
        return current == null || current.hello == null ? null : current;
    }

    /** Whether a request has needed a link. */
    boolean isUsed() {
        return lastId > 0;
    }

    long nextId() {
        return ++lastId;
    }

    /** Like {@link #link()}. {@code isAwaited}: see {@link Link#isAwaited}. */
    Link link(boolean isAwaited) {
        if (current == null && !backingOff && !closed) {
            Members.Member member = members.next(loop.now());
            long wait = member.notBefore - loop.now();
            if (wait > 0) {
                backingOff = true;
                loop.after(wait, () -> backingOff = false);
            } else {
                Connection connection = new Connection(loop, member.address, member.turn,
                        members.greetingNanos(), options.curve(), this);
                current = new Link(member, connection, ++lastId);
                links.put(connection, current);
            }
        }
        if (current != null) {
            current.isAwaited |= isAwaited;
        }
        return readyLink();
    }

    /** Whether calls wait to be sent. Without a link, they keep dialing. */
    boolean hasWaiting() {
        return !urgent.isEmpty() || !waiting.isEmpty() || !newWrites.isEmpty();
    }

    /** Sends the waiting calls that can be sent now. */
    void send() {
        if (!hasWaiting()) {
            return;
        }
        boolean onlyRefreshWaits = unfinished.size() == 1 && unfinished.contains(refresh);
        Link link = link(!onlyRefreshWaits);
        if (link == null) {
            return;
        }
        String token = login.token(this);
        boolean writable = token != null && !newWrites.isEmpty() && sessions.prepare(link);
        for (Call<?> call : List.copyOf(urgent)) {
            if (token != null || call.method == Method.AUTHENTICATE) {
                urgent.remove(call);
                attempt(call, link, call.method == Method.AUTHENTICATE ? null : token);
            }
        }
        // The two queues take turns, so that neither starves the other when the link is full.
        boolean more = token != null;
        while (more) {
            more = sendFirst(waiting, link, token) | (writable && sendFirst(newWrites, link, token));
        }
    }

    private boolean sendFirst(Set<Call<?>> queue, Link link, String token) {
        if (queue.isEmpty() || link != current || link.inFlight.size() >= IN_FLIGHT_MAX
                || link.bytesInFlight >= IN_FLIGHT_BYTES_MAX) {
            return false;
        }
        Call<?> call = queue.iterator().next();
        queue.remove(call);
        attempt(call, link, token);
        return true;
    }

    private void attempt(Call<?> call, Link link, String token) {
        if (call.payload.length > link.hello.getRequestBytesMax()) {
            call.giveUp(new RefusedException(Errors.INVALID_ARGUMENT, Errors.TOO_LARGE));
            return;
        }
        if (call.inDoubt && !link.hello.getSessions()) {
            leave(link.member);
            retry(call);
            return;
        }
        if (!call.inDoubt) {
            call.id = ++lastId;
            call.session = call.method.resend == Method.Resend.IN_SESSION ? sessions.on(link) : null;
            if (call.session != null) {
                call.session.pending.add(call.id);
            }
        }
        call.link = link;
        call.rejection = null;
        call.token = token;
        call.sentAt = loop.now();
        link.inFlight.put(call.id, call);
        link.bytesInFlight += call.payload.length;
        call.send(link.connection, token == null ? 0 : link.connection.slotOf(token));
    }

    @Override
    public void received(Connection connection, WireRecord record) {
        Link link = links.get(connection);
        Call<?> call = link.inFlight.get(record.id());
        if (health != null) {
            health.received(link, record);
        }
        if (record.id() == 0) {
            obstacle = new UnavailableException(Errors.UNAVAILABLE, link.member.address + ": the node is stopping");
            leave(link.member);
        } else if (link.hello == null) {
            greeted(link, record);
        } else if (call == null) {
            return; // Its deadline has passed, or it was cancelled.
        } else if (record.method() != call.method.number || record.status() != 0 && !call.acceptsError(record.kind())) {
            throw record.unexpected();
        } else if (record.status() == 0) {
            if (call.method != Method.HELLO) {
                link.member.failures = 0;
                obstacle = null;
            }
            if (!call.method.isLocal()) {
                members.recovered();
            }
            call.receive(record);
        } else {
            failed(call, record.error(), record.kind() == WireRecord.RECORDED_ERROR);
        }
    }

    private void greeted(Link link, WireRecord record) {
        if (record.method() != Method.HELLO.number || record.kind() != WireRecord.REPLY) {
            throw record.unexpected();
        }
        if (record.status() != 0) {
            link.connection.end(record.error());
            return;
        }
        HelloResponse hello = record.parse(HelloResponse.parser());
        members.doubt(link.member.address, hello).ifPresentOrElse(link.connection::end, () -> {
            link.hello = hello;
            members.greeted(link.connection.greetingNanos());
            learn(link, hello);
            tried.clear();
            refusing.clear();
        });
    }

    /** Learns from a response to Hello, and repeats it until the node's timeline has begun. */
    private void learn(Link link, HelloResponse hello) {
        members.learn(link, hello);
        if (Timelines.hasNotBegun(hello) && !link.awaitsTimeline) {
            link.awaitsTimeline = true;
            loop.after(Timelines.REPEAT_NANOS, () -> {
                link.awaitsTimeline = false;
                if (link == current) {
                    repeatHello();
                }
            });
        }
    }

    /** Handles a node's error. If the session has {@code recorded} it, it is the outcome of all attempts so far. */
    private void failed(Call<?> call, KvorumException error, boolean recorded) {
        Link link = call.link;
        detach(call);
        call.lastError = error;
        call.rejection = error;
        if (error instanceof RefusedException) {
            call.refusals++;
        }
        if (recorded) {
            call.inDoubt = false;
        }
        boolean failsOver = Errors.failsOver(error);
        if (failsOver) {
            obstacle = error;
            leave(link.member);
        }
        if (login.renews(error, call.token)) {
            retry(call);
        } else if (recorded) {
            call.giveUp(error);
        } else if (failsOver && error instanceof AmbiguousException) {
            interrupted(call, error);
        } else if (Errors.is(error, Errors.SESSION_NOT_FOUND) && call.session != null) {
            sessions.expired(call.session);
            if (call.inDoubt) {
                call.giveUp(error);
            } else {
                retry(call);
            }
        } else if (failsOver || Errors.is(error, Errors.TOO_MANY_REQUESTS) && call.method != Method.AUTHENTICATE) {
            retry(call);
        } else {
            call.giveUp(error);
        }
    }

    /** Handles an attempt whose outcome is unknown. */
    private void interrupted(Call<?> call, KvorumException error) {
        detach(call);
        call.lastError = error;
        call.inDoubt = call.isWrite();
        if (call.isResendable()) {
            retry(call);
        } else {
            call.giveUp(error);
        }
    }

    private void retry(Call<?> call) {
        if (!call.inDoubt) {
            leaveSession(call);
        }
        loop.after(Backoff.RETRY.nanos(++call.attempts), () -> {
            if (!call.isDone()) {
                queueOf(call).add(call);
            }
        });
    }

    private void expire(Call<?> call) {
        Link link = call.link;
        KvorumException cause = call.lastError != null ? call.lastError : link == null ? obstacle : null;
        KvorumException rejection = call.lastRejection();
        call.giveUp(rejection != null ? rejection : deadlineExceeded(cause));
        if (link != null && loop.now() - call.sentAt >= SUSPICIOUS_NANOS) {
            suspect(link, call.sentAt);
        }
    }

    /** Leaves a link on which a request got no response. If nothing else arrived either, its calls move too. */
    void suspect(Link link, long since) {
        if (link == current) {
            leave(link.member);
        }
        if (link.connection.heardAt < since) {
            for (Call<?> other : List.copyOf(link.inFlight.values())) {
                // A slow login or long read would never end if each short deadline of another call restarted it.
                if (other.link == link && other.isResendable() && other.attempts == 0) {
                    other.cancelAttempt();
                    interrupted(other, new UnavailableException(Errors.UNAVAILABLE,
                            link.member.address + " does not respond"));
                }
            }
        }
    }

    static UnavailableException deadlineExceeded(KvorumException cause) {
        return new UnavailableException(Errors.DEADLINE_EXCEEDED,
                "deadline exceeded" + (cause == null ? "" : " (" + cause.getMessage() + ")"));
    }

    /** Sends no more requests to the member, until the others have failed too. */
    void leave(Members.Member member) {
        if (current != null && current.member == member) {
            leave(current, false);
        }
    }

    /** Leaves a link, unless the client has already. {@code wasLost}: a working connection to its member has ended. */
    void leave(Link link, boolean wasLost) {
        if (link == current) {
            current = null;
            if (health != null) {
                health.lose(link, obstacle == null ? "no response" : obstacle.getMessage());
            }
            members.failed(link.member, link.turn, loop.now(), wasLost && link.hello != null && !link.isAdvertised());
            closeIfDrained(link);
        }
    }

    @Override
    public void ended(Connection connection, KvorumException reason) {
        Link link = links.remove(connection);
        obstacle = reason;
        if (connection.greetingTimedOut && link.isAwaited) {
            members.greetingTimedOut(connection.greetingNanos());
        } else if (connection.wasLost && link == current) {
            members.recovered();
        }
        leave(link, connection.wasLost);
        for (Call<?> call : List.copyOf(link.inFlight.values())) {
            if (call.link == link) {
                interrupted(call, reason);
            }
        }
        if (link.hello == null) {
            dialFailed(link.member, reason);
        }
    }

    /** Gives up if an endpoint refuses the client, and a whole round of dials has found none that accepts it. */
    private void dialFailed(Members.Member member, KvorumException reason) {
        tried.add(member);
        if (reason instanceof RefusedException) {
            refusingSince = refusing.isEmpty() ? loop.now() : refusingSince;
            refusing.put(member, reason);
        } else {
            refusing.remove(member);
        }
        if (refusing.isEmpty() || !tried.containsAll(members.all())) {
            return;
        }
        if (refusing.keySet().containsAll(members.all()) || loop.now() - refusingSince >= REFUSAL_NANOS) {
            tried.clear();
            refuse(refusing.values().iterator().next());
        }
    }

    /** Fails the calls that wait for a link. */
    void refuse(KvorumException reason) {
        for (Call<?> call : List.copyOf(unfinished)) {
            if (call.link == null) {
                call.giveUp(reason);
            }
        }
        refused.accept(reason);
    }

    private void detach(Call<?> call) {
        Link link = call.link;
        if (link != null) {
            call.link = null;
            link.inFlight.remove(call.id);
            link.bytesInFlight -= call.payload.length;
            closeIfDrained(link);
        }
    }

    private void closeIfDrained(Link link) {
        if (link != current && link.inFlight.isEmpty()) {
            link.connection.close();
            links.remove(link.connection);
        }
    }

    private static void leaveSession(Call<?> call) {
        if (call.session != null) {
            call.session.pending.remove(call.id);
            call.session = null;
        }
    }

    /** Completes when the writes that are unfinished now have ended. */
    CompletableFuture<Void> writesEnded() {
        return CompletableFuture.allOf(unfinished.stream().filter(Call::isWrite).toArray(CompletableFuture<?>[]::new));
    }

    /** Frees the session, if a member is connected. Otherwise the session expires. */
    CompletableFuture<?> closeSession(long timeoutNanos) {
        Session session = current == null || current.hello == null ? null : sessions.on(current);
        if (session == null) {
            return CompletableFuture.completedFuture(null);
        }
        return call(Method.SESSION_CLOSE,
                SessionCloseRequest.newBuilder().setSession(ByteString.copyFrom(session.secret)).build(),
                SessionCloseResponse.parser(), timeoutNanos);
    }

    boolean isClosed() {
        return closed;
    }

    /** Fails all calls, also future ones. */
    void abort() {
        closed = true;
        List.copyOf(unfinished).forEach(call -> call.giveUp(Errors.closed()));
    }
}
