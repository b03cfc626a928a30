package io.kvorum;

import io.kvorum.proto.HelloResponse;
import java.util.Iterator;

/**
 * Finds out whether the cluster can be reached, by dialing each endpoint once until one responds to Hello. It records
 * no failure and keeps no connection, so an outage leaves no back-off or dial behind for which a call would wait.
 */
final class Scout implements Connection.Handler {
    private final Loop loop;
    private final Members members;
    private final CurveKeys curve;
    private final Runnable reached;
    private Iterator<Members.Member> untried;
    private boolean searching;
    /** Makes the searches take turns with a host's IP addresses. */
    private int searches;

    Scout(Loop loop, Members members, CurveKeys curve, Runnable reached) {
        this.loop = loop;
        this.members = members;
        this.curve = curve;
        this.reached = reached;
    }

    /** Starts a search, unless one is running. */
    void search() {
        if (!searching) {
            untried = members.inOrder(loop.now()).iterator();
            dialNext();
        }
    }

    private void dialNext() {
        searching = untried.hasNext();
        if (!searching) {
            searches++;
            return;
        }
        Members.Member member = untried.next();
        new Connection(loop, member.address, member.turn + searches, Connection.GREETING_NANOS, curve, this)
                .send(Method.HELLO.number, WireRecord.CALL, 0, 1, Link.HELLO.toByteArray());
    }

    @Override
    public void received(Connection connection, WireRecord record) {
        boolean accepted = record.method() == Method.HELLO.number && record.status() == 0
                && members.doubt(connection.address, record.parse(HelloResponse.parser())).isEmpty();
        connection.close();
        if (accepted) {
            searching = false;
            reached.run();
        } else {
            dialNext();
        }
    }

    @Override
    public void ended(Connection connection, KvorumException reason) {
        dialNext();
    }
}
