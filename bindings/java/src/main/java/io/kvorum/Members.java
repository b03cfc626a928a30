package io.kvorum;

import io.kvorum.proto.Endpoint;
import io.kvorum.proto.HelloResponse;
import io.kvorum.proto.ResponseHeader;
import java.util.Comparator;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;

/** The known members, and the choice of the next one: the first whose back-off ends earliest. */
final class Members {
    /** One request endpoint. A member can have several, such as a configured name and an advertised address. */
    static final class Member {
        final Address address;
        long id;
        int failures;
        long notBefore;

        Member(Address address) {
            this.address = address;
        }
    }

    private final List<Address> configured;
    private final boolean discover;
    private final Map<Address, Member> known = new LinkedHashMap<>();
    private long clusterId;

    Members(List<Address> configured, boolean discover) {
        this.configured = configured;
        this.discover = discover;
        configured.forEach(address -> known.put(address, new Member(address)));
    }

    /** A delay with jitter that doubles from about 20 ms up to a second. */
    static long backoff(int failures) {
        long limit = Math.min(Loop.SECOND, 10 * Loop.MILLISECOND << Math.min(failures, 10));
        return ThreadLocalRandom.current().nextLong(limit / 2, limit);
    }

    Member next() {
        return known.values().stream().min(Comparator.comparingLong(member -> member.notBefore)).orElseThrow();
    }

    void failed(Member failed, long now) {
        long notBefore = now + backoff(++failed.failures);
        for (Member member : known.values()) {
            if (member == failed || member.id != 0 && member.id == failed.id) {
                member.notBefore = notBefore;
            }
        }
    }

    /** Whether a response is from the cluster that the first one came from. */
    boolean isOurs(ResponseHeader header) {
        if (clusterId == 0) {
            clusterId = header.getClusterId();
        }
        return header.getClusterId() == clusterId;
    }

    void learn(Member from, HelloResponse hello) {
        from.id = hello.getHeader().getMemberId();
        if (!discover) {
            return;
        }
        Set<Address> current = new HashSet<>(configured);
        current.add(from.address);
        for (Endpoint endpoint : hello.getMembersList()) {
            Address.parse(endpoint.getNative()).map(address -> address.seenFrom(from.address)).ifPresent(address -> {
                known.computeIfAbsent(address, Member::new).id = endpoint.getMemberId();
                current.add(address);
            });
        }
        // A node tells an unauthenticated client only its own endpoint, which says nothing about the others.
        if (hello.getMembersCount() > 1) {
            known.keySet().retainAll(current);
        }
    }
}
