package io.kvorum;

import io.kvorum.proto.Endpoint;
import io.kvorum.proto.HelloRequest;
import io.kvorum.proto.HelloResponse;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;

/** A connection to a member's request port: its Hello, and the calls in flight on it. */
final class Link {
    static final HelloRequest HELLO =
            HelloRequest.newBuilder().setProtocol(1).setClient("kvorum-java").setChunks(true).setParts(true).build();

    final Members.Member member;
    /** The member's turn when the link was made, which selects its IP address. */
    final int turn;
    final Connection connection;
    final Map<Long, Call<?>> inFlight = new LinkedHashMap<>();
    /** Whether the watches could not start at this member. Leaving it is then an attempt, and no loss. */
    boolean hasFailedWatches;
    long bytesInFlight;
    /** Null until the node has responded. */
    HelloResponse hello;
    /**
     * Whether more than a refresh of the members has waited for the dial. Only then may it lengthen later dials, or a
     * long outage would make an idle client's next call wait long at a hidden address.
     */
    boolean isAwaited;
    /** Whether Hello is about to be repeated, because the node's timeline had not begun. */
    boolean awaitsTimeline;

    Link(Members.Member member, Connection connection, long helloId) {
        this.member = member;
        this.turn = member.turn;
        this.connection = connection;
        connection.send(Method.HELLO.number, WireRecord.CALL, 0, helloId, HELLO.toByteArray());
    }

    /** The member's watch port, unless it has not published it yet. */
    Optional<Address> watchAddress() {
        return advertised(Endpoint::getWatch).map(address -> address.seenFrom(member.address));
    }

    /** Whether the link uses the port that the member advertises, and so probably no forwarded one. */
    boolean isDirect() {
        return advertised(Endpoint::getNative).filter(address -> address.port() == member.address.port()).isPresent();
    }

    /** Whether the member advertises the link's address, which then is no load balancer's. */
    boolean isAdvertised() {
        return advertised(Endpoint::getNative).filter(member.address::equals).isPresent();
    }

    private Optional<Address> advertised(Function<Endpoint, String> port) {
        return hello.getMembersList().stream()
                .filter(endpoint -> endpoint.getMemberId() == hello.getHeader().getMemberId())
                .findFirst().map(port).flatMap(Address::parse);
    }
}
