package io.kvorum;

import io.kvorum.proto.Endpoint;
import io.kvorum.proto.HelloResponse;
import io.kvorum.proto.MemberListResponse;
import io.kvorum.proto.ResponseHeader;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.stream.Stream;

/**
 * The known members, and the choice of the next one: one that works, or else whose back-off ends earliest. The
 * exceptions are for a firewall that hides the discovered addresses (docs/internals/protocol.md, "Reconnecting").
 *
 * <p>A short time limit for a dial passes over a silent member quickly, but a distant one needs more. The limit follows
 * the outcomes of earlier dials and no clock, so it also grows for a client that rarely calls.
 */
final class Members {
    private static final long REDIAL_NANOS = 300 * Loop.MILLISECOND;
    private static final Comparator<Member> ORDER =
            Comparator.<Member>comparingLong(member -> member.notBefore).thenComparing(member -> member.rank);

    /** One request endpoint. A member can have several, such as a configured name and an advertised address. */
    static final class Member {
        final Address address;
        long id;
        int failures;
        long notBefore;
        long failedAt = -Loop.SECOND;
        /** Whether it was configured or has worked. */
        boolean proven;
        /** Whether watches have worked through this endpoint, so that they need not try the watch port. */
        boolean servesWatches;
        /** Selects one of the host's IP addresses. It advances with each failure. */
        int turn;
        /** Decides between members with the same back-off: the lowest is next. */
        double rank;

        Member(Address address, int turn, double rank) {
            this.address = address;
            this.turn = turn;
            this.rank = rank;
        }
    }

    private final List<Address> configured;
    private final Timelines timelines;
    private final boolean discover;
    private final Map<Address, Member> known = new LinkedHashMap<>();
    private final boolean spread;
    private Member working;
    /** The one to try next, unless it is backing off. */
    private Member preferred;
    private long clusterId;
    private long quickestNanos = Connection.GREETING_NANOS;
    /** The time that dials have lost since the last recovery. */
    private long lostNanos;

    Members(List<Address> configured, boolean discover, boolean spread) {
        this.configured = configured;
        this.timelines = new Timelines(configured);
        this.discover = discover;
        this.spread = spread;
        configured.forEach(address -> known.computeIfAbsent(address, this::create).proven = true);
    }

    private Member create(Address address) {
        ThreadLocalRandom random = ThreadLocalRandom.current();
        return spread ? new Member(address, random.nextInt(1 << 20), random.nextDouble()) : new Member(address, 0, 0);
    }

    Collection<Member> all() {
        return known.values();
    }

    Member next(long now) {
        if (working != null) {
            return working;
        }
        return preferred != null && preferred.notBefore <= now ? preferred : Collections.min(known.values(), ORDER);
    }

    /** All endpoints, beginning with the next one. */
    List<Member> inOrder(long now) {
        return Stream.concat(Stream.of(next(now)), known.values().stream().sorted(ORDER)).distinct().toList();
    }

    /** The time that a dial has for the ZeroMQ greeting. */
    long greetingNanos() {
        if (working != null || known.size() == 1) {
            return Connection.GREETING_NANOS;
        }
        long expected = Math.max(quickestNanos * 3 / 2, lostNanos / 2);
        return Math.min(Connection.GREETING_NANOS, Math.max(REDIAL_NANOS, expected));
    }

    /** Records a dial that has succeeded, and whose greeting took so long. */
    void greeted(long nanos) {
        quickestNanos = Math.min(quickestNanos, nanos);
    }

    /** Records a dial that has waited so long for a greeting, in vain. */
    void greetingTimedOut(long nanos) {
        lostNanos += nanos;
    }

    /**
     * Records that the reconnect is over. A greeting does not show that: a near member without a leader would keep the
     * dials of the distant ones short for ever.
     */
    void recovered() {
        lostNanos = 0;
    }

    /**
     * Several connections can report one failure. It counts once, so that no address is skipped.
     *
     * @param again the endpoint has worked until now, and a new connection may lead to another member
     */
    void failed(Member failed, int turn, long now, boolean again) {
        if (turn != failed.turn) {
            return;
        }
        failed.turn++;
        failed.notBefore = now + Backoff.RECONNECT.nanos(++failed.failures);
        for (Member member : known.values()) {
            if (member != failed && member.id != 0 && member.id == failed.id) {
                // The endpoint that has just worked is tried again before the same member's others.
                member.notBefore = failed.notBefore + (failed.failures == 1 ? 1 : -1);
            }
        }
        if (working == failed || working != null && working.id == failed.id) {
            working = null;
        }
        if (again && now - failed.failedAt >= Loop.SECOND) {
            preferred = failed;
            failed.notBefore = now;
        } else {
            preferred = failed.proven ? null
                    : known.values().stream().filter(member -> member.proven).min(ORDER).orElseThrow();
        }
        failed.failedAt = now;
    }

    /** Whether a response is from the cluster that the first one came from. */
    boolean isOurs(ResponseHeader header) {
        if (clusterId == 0) {
            clusterId = header.getClusterId();
        }
        return header.getClusterId() == clusterId;
    }

    /** Why the node that has sent this response to Hello must not be used, if it may belong to another cluster. */
    Optional<KvorumException> doubt(Address source, HelloResponse hello) {
        return isOurs(hello.getHeader()) ? timelines.doubt(source, hello) : Optional.of(Errors.otherCluster(source));
    }

    /** Whether any member has ever responded. */
    boolean wasReached() {
        return clusterId != 0;
    }

    /** Forgets the discovered endpoints of the members that are not in the list. */
    void keepOnly(MemberListResponse list) {
        List<Long> ids = list.getMembersList().stream().map(member -> member.getID()).toList();
        known.values().removeIf(member -> !ids.contains(member.id) && !configured.contains(member.address));
    }

    void learn(Link link, HelloResponse hello) {
        timelines.learn(link, hello);
        Member from = link.member;
        if (link.turn == from.turn) {
            working = from;
        }
        from.proven = true;
        from.id = hello.getHeader().getMemberId();
        if (!discover) {
            return;
        }
        Set<Address> current = new HashSet<>(configured);
        current.add(from.address);
        for (Endpoint endpoint : hello.getMembersList()) {
            Address.parse(endpoint.getNative()).map(address -> address.seenFrom(from.address)).ifPresent(address -> {
                known.computeIfAbsent(address, this::create).id = endpoint.getMemberId();
                current.add(address);
            });
        }
        // A node tells an unauthenticated client only its own endpoint, which says nothing about the others.
        if (hello.getMembersCount() > 1) {
            known.keySet().retainAll(current);
        }
    }
}
