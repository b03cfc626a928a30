package io.kvorum;

import io.kvorum.proto.HelloResponse;
import io.kvorum.proto.Timeline;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;

/** Tells the client's cluster from another one with the same ID (docs/internals/protocol.md, "Which cluster"). */
final class Timelines {
    /** How soon Hello is repeated at a node whose timeline has not begun. */
    static final long REPEAT_NANOS = 250 * Loop.MILLISECOND;
    private static final String OTHER_CLUSTER = "the node belongs to another cluster with the same ID";
    private static final String REMEDY =
            "If the cluster was created anew on purpose, restart this program or create a new client";
    private static final String NOT_BEGUN = "the node cannot show yet that it belongs to this client's cluster";
    private static final String UNPROVEN =
            "the node may belong to another cluster, because this client's is behind a forwarded port. "
            + "If it is a member, add it to the endpoints";

    private final List<Address> listed;
    /** The first timeline, and one for each restore. */
    private final Set<Long> ids = new HashSet<>();
    /** The instance ID of the node that was admitted last. */
    private String instanceId = "";
    /** Whether a member was reached at its own port on this machine. */
    private boolean isLocal;

    Timelines(List<Address> listed) {
        this.listed = listed;
    }

    /** Whether the node will report a timeline, but has none yet. */
    static boolean hasNotBegun(HelloResponse hello) {
        return hello.hasTimeline() && hello.getTimeline().getId() == 0;
    }

    /** Why the node that has sent this response must not be used. It is a refusal only at a listed endpoint. */
    Optional<KvorumException> doubt(Address source, HelloResponse hello) {
        Timeline timeline = hello.getTimeline();
        if (ids.contains(timeline.getId()) || !instanceId.isEmpty() && instanceId.equals(hello.getInstanceId())) {
            return Optional.empty();
        }
        boolean isListed = listed.contains(source);
        if (!ids.isEmpty() && hello.hasTimeline() && !timeline.getRestored()) {
            if (isListed && timeline.getId() != 0) {
                String text = source + ": " + OTHER_CLUSTER + ". " + REMEDY;
                return Optional.of(new RefusedException(Errors.FAILED_PRECONDITION, text));
            }
            return unavailable(source, timeline.getId() == 0 ? NOT_BEGUN : OTHER_CLUSTER);
        }
        return isListed || isLocal || !source.isLoopback() ? Optional.empty() : unavailable(source, UNPROVEN);
    }

    private static Optional<KvorumException> unavailable(Address source, String reason) {
        return Optional.of(new UnavailableException(Errors.UNAVAILABLE, source + ": " + reason));
    }

    /** Learns from the response on a link whose node was admitted. */
    void learn(Link link, HelloResponse hello) {
        if (hello.getTimeline().getId() != 0) {
            ids.add(hello.getTimeline().getId());
        }
        instanceId = hello.getInstanceId();
        isLocal |= link.member.address.isLoopback() && link.isDirect();
    }
}
