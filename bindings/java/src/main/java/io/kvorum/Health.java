package io.kvorum;

import com.google.protobuf.InvalidProtocolBufferException;
import io.kvorum.proto.RangeRequest;
import java.util.concurrent.TimeUnit;

/**
 * Decides whether a client is connected (docs/internals/protocol.md, "Connection state").
 *
 * <p>A proof is a response that needs a quorum. The application's own calls provide them. Otherwise the client sends a
 * check. Time is counted in beats of a second, so that a pause of this process is not held against the cluster.
 */
final class Health {
    private static final long BEAT_MILLIS = 1000;
    /** All clients beat at multiples of this time of the wall clock, so that a member serves their checks in groups. */
    private static final long GRID_MILLIS = 250;
    /** The beats without a proof after which a check is sent. Also the beats from one search to the next. */
    private static final int CHECK_BEATS = 2;
    /** The beats after which a member that has not passed a check is left. An election takes less. */
    private static final int OVERDUE_BEATS = 3;
    private static final int SILENT_BEATS = CHECK_BEATS + OVERDUE_BEATS;
    /** A check waits behind a large request, which gets another beat for so many bytes. */
    private static final int BYTES_PER_BEAT = 32 << 10;
    private static final String NO_QUORUM = "no response that needs a quorum";

    final ConnectionState state;
    private final Loop loop;
    private final Calls calls;
    private final Scout scout;
    private volatile boolean started;
    private int silentBeats;
    /**
     * The beats for which the client may still dial without a call: after a loss, or when the scout has reached the
     * cluster. It does not dial throughout an outage, because a call would wait for those dials and their back-offs.
     */
    private int dialBeats;
    /** The link whose checks have had no success yet, or null. */
    private Link checked;
    private int checkedBeats;
    /** The ID of the check in flight, or 0. */
    private long checkId;
    private boolean checkDue;
    private String cause;

    Health(Loop loop, Calls calls, Options options) {
        this.loop = loop;
        this.calls = calls;
        state = new ConnectionState(loop);
        scout = new Scout(loop, calls.members, options.curve(), this::reconnect);
    }

    /** The state, for the application's threads. An unused client begins to connect. */
    ConnectionState ask() {
        if (!started) {
            loop.execute(() -> {
                if (!started) {
                    start();
                    reconnect();
                }
            });
        }
        return state;
    }

    /** Starts the beats, unless they have been started. */
    void start() {
        if (!started) {
            started = true;
            scheduleBeat();
        }
    }

    private void scheduleBeat() {
        long now = System.currentTimeMillis();
        long next = (now + BEAT_MILLIS + GRID_MILLIS / 2) / GRID_MILLIS * GRID_MILLIS;
        loop.after(TimeUnit.MILLISECONDS.toNanos(next - now), this::beat);
    }

    private void reconnect() {
        dialBeats = CHECK_BEATS;
        checkDue = true;
    }

    private void beat() {
        scheduleBeat();
        silentBeats++;
        checkedBeats++;
        dialBeats = Math.max(0, dialBeats - 1);
        Link link = calls.readyLink();
        // Calls in flight may be what delays the check, and have their own limits.
        if (link != null && link == checked && checkedBeats >= OVERDUE_BEATS && link.inFlight.isEmpty()) {
            lose(link, NO_QUORUM);
            calls.leave(link, false);
        }
        if (silentBeats >= SILENT_BEATS && (link == null || !isTransferring(link))) {
            state.lose(cause != null ? cause : calls.obstacle != null ? calls.obstacle.getMessage() : "no response");
        }
        checkDue |= silentBeats >= CHECK_BEATS || !state.isConnected();
        boolean isDialing = dialBeats > 0 || calls.hasWaiting();
        if (calls.readyLink() == null && !isDialing && silentBeats % CHECK_BEATS == 0) {
            scout.search();
        }
    }

    /** Whether a large request or response on a slow link explains the silence. */
    private boolean isTransferring(Link link) {
        int largest = link.inFlight.values().stream().mapToInt(call -> call.payload.length).max().orElse(0);
        return link.connection.isReceiving() || silentBeats < SILENT_BEATS + largest / BYTES_PER_BEAT;
    }

    /** Sends the check if one is due: a linearizable read that needs no login. */
    void send() {
        if (!checkDue) {
            return;
        }
        Link link = dialBeats > 0 ? calls.link(false) : calls.readyLink();
        if (link == null) {
            return;
        }
        checkDue = false;
        if (link != checked) {
            checked = link;
            checkedBeats = 0;
            cause = state.isConnected() ? NO_QUORUM : link.member.address + ": " + NO_QUORUM;
        } else if (checkId != 0) {
            return;
        }
        checkId = calls.nextId();
        link.connection.send(Method.AUTH_STATUS.number, WireRecord.CALL, 0, checkId, new byte[0]);
    }

    /** Takes a proof from a response, if it is to the check or to another call that has needed a quorum. */
    void received(Link link, WireRecord record) {
        if (link != calls.readyLink()) {
            return;
        }
        if (checkId != 0 && record.id() == checkId) {
            checkId = 0;
            if (record.status() == 0) {
                prove(link);
            } else {
                cause = record.error().getMessage();
            }
        } else if (record.status() == 0 && (silentBeats > 0 || !state.isConnected())
                && needsQuorum(link.inFlight.get(record.id()))) {
            prove(link);
        }
    }

    private static boolean needsQuorum(Call<?> call) {
        if (call == null) {
            return false;
        }
        if (call.method != Method.RANGE) {
            return call.method.resend == Method.Resend.IN_SESSION;
        }
        try {
            return !RangeRequest.parseFrom(call.payload).getSerializable();
        } catch (InvalidProtocolBufferException e) {
            throw new AssertionError("the client has encoded this request", e);
        }
    }

    /** Reports that the link for calls is lost or left, and looks for another member at once. */
    void lose(Link link, String reason) {
        if (!state.isConnected()) {
            return;
        }
        if (!link.hasFailedWatches) {
            state.lose(reason.replace(link.member.address + ": ", ""));
        }
        reconnect();
    }

    private void prove(Link link) {
        silentBeats = 0;
        dialBeats = 0;
        checked = null;
        checkDue = false;
        cause = null;
        calls.obstacle = null;
        String name = link.hello.getName();
        state.gain(name.isEmpty() ? link.member.address.toString() : name + " at " + link.member.address);
    }
}
