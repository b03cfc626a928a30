package io.kvorum;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.Inet6Address;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.channels.SelectionKey;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.zeromq.SocketType;
import org.zeromq.ZMQ;
import org.zeromq.ZMQException;
import zmq.Msg;

/**
 * One DEALER socket, for one TCP connection. It collects records into batches, and joins chunks and parts.
 *
 * <p>JeroMQ has no event for a completed handshake, so records are queued from the start and the first response shows
 * that the connection works. Its owner sends nothing before that which is unsafe to repeat.
 */
final class Connection {
    static final long GREETING_NANOS = 2 * Loop.SECOND;
    private static final int BATCH_BYTES = 128 << 10;
    private static final int FRAMES_PER_TURN = 64;
    private static final int TOKEN_SLOT = 1;
    private static final long FIRST_RESPONSE_NANOS = 5 * Loop.SECOND;
    private static final int HEARTBEAT_MILLIS = 500;
    /** Heartbeats are counted instead of timed, so that a pause of this process is not held against the node. */
    private static final int SILENT_HEARTBEATS_MAX = 4;
    /** With -1, JeroMQ repeats a failed connect without any pause. The socket is closed long before this time. */
    private static final int NEVER_MILLIS = 1_000_000_000;

    /** The owner of a connection. */
    interface Handler {
        void received(Connection connection, WireRecord record);

        void ended(Connection connection, KvorumException reason);
    }

    final Address address;
    /** When the last batch or chunk arrived. */
    long heardAt;
    /** Whether the connection has worked, and then broken or become silent. */
    boolean wasLost;
    /** Whether the connection has ended because the ZeroMQ greeting did not arrive in time. */
    boolean greetingTimedOut;

    private final Loop loop;
    private final CurveKeys curve;
    private final Handler handler;
    private final List<byte[]> unsent = new ArrayList<>();
    private final List<ByteBuffer> chunks = new ArrayList<>();
    private final Parts parts = new Parts();
    private final ByteBuffer batch = ByteBuffer.allocate(BATCH_BYTES).order(ByteOrder.LITTLE_ENDIAN);
    private final AtomicInteger silentHeartbeats = new AtomicInteger();
    private ZMQ.Socket socket;
    private SelectionKey key;
    private Loop.Timer patience;
    private long dialedAt;
    /** When the ZeroMQ greeting arrived, or 0. */
    private long greetedAt;
    private boolean closed;
    private String token = "";
    private Session batchSession;

    /** Connects. If the host has several IP addresses, {@code turn} selects one. */
    Connection(Loop loop, Address address, int turn, long greetingNanos, CurveKeys curve, Handler handler) {
        this.loop = loop;
        this.address = address;
        this.curve = curve;
        this.handler = handler;
        loop.connections.add(this);
        patience = loop.after(FIRST_RESPONSE_NANOS, () -> end("the name lookup timed out"));
        loop.callbacks.threads.execute(() -> {
            try {
                InetAddress[] found = InetAddress.getAllByName(address.host());
                loop.execute(() -> connect(found[Math.floorMod(turn, found.length)], greetingNanos));
            } catch (UnknownHostException e) {
                loop.execute(() -> end("unknown host"));
            }
        });
    }

    private void connect(InetAddress host, long greetingNanos) {
        if (closed) {
            return;
        }
        patience.cancel();
        try {
            socket = loop.context.socket(SocketType.DEALER);
            socket.setLinger(0);
            socket.setReconnectIVL(NEVER_MILLIS);
            socket.setSndHWM(0);
            socket.setRcvHWM(0);
            socket.setHeartbeatIvl(HEARTBEAT_MILLIS);
            socket.setHeartbeatTimeout(0);
            socket.setMsgAllocator(this::frameArrives);
            socket.setHeartbeatTtl(10_000);
            socket.setIPv6(host instanceof Inet6Address);
            if (curve != null) {
                socket.setCurveServerKey(curve.server());
                CurveKeys.Pair own = curve.client();
                socket.setCurvePublicKey(own.publicKey());
                socket.setCurveSecretKey(own.secretKey());
            }
            socket.base().setEventHook(event -> loop.execute(() -> monitor(event.event)), ZMQ.EVENT_ALL);
            key = socket.getFD().register(loop.selector, SelectionKey.OP_READ);
            socket.connect("tcp://" + new Address(host.getHostAddress(), address.port()));
        } catch (IOException | ZMQException | IllegalStateException e) {
            end("cannot connect: " + e);
            return;
        }
        dialedAt = loop.now();
        patience = loop.after(greetingNanos, () -> {
            greetingTimedOut = true;
            end("no ZeroMQ greeting");
        });
    }

    /** Whether a large response has arrived in part. */
    boolean isReceiving() {
        return !chunks.isEmpty() || parts.isIncomplete();
    }

    /** How long the dial has waited for the ZeroMQ greeting. */
    long greetingNanos() {
        return (greetedAt > 0 ? greetedAt : loop.now()) - dialedAt;
    }

    /** On JeroMQ's thread, for each frame. No other call shows the PONGs. */
    private Msg frameArrives(int bytes) {
        silentHeartbeats.set(0);
        return new Msg(bytes);
    }

    /** Replaces JeroMQ's heartbeat timeout, which rarely fires if it is longer than the interval. */
    private void checkSilence() {
        loop.after(HEARTBEAT_MILLIS * Loop.MILLISECOND, () -> {
            if (silentHeartbeats.incrementAndGet() > SILENT_HEARTBEATS_MAX) {
                wasLost = heardAt > 0;
                end("the node is silent");
            } else if (!closed) {
                checkSilence();
            }
        });
    }

    private void monitor(int event) {
        if (closed) {
            return;
        }
        if (event == zmq.ZMQ.ZMQ_EVENT_CONNECTED) {
            unstall(4 * Loop.MILLISECOND);
        } else if (event == zmq.ZMQ.ZMQ_EVENT_HANDSHAKE_PROTOCOL) {
            greetedAt = loop.now();
            checkSilence();
            if (heardAt == 0) { // The first response can overtake this event.
                patience.cancel();
                patience = loop.after(FIRST_RESPONSE_NANOS, () -> end("no response"));
            }
        } else if (event == zmq.ZMQ.ZMQ_EVENT_HANDSHAKE_FAILED_AUTH) {
            end(Errors.refusedKey(address));
        } else if (event == zmq.ZMQ.ZMQ_EVENT_CONNECT_RETRIED) {
            end("cannot connect");
        } else if (event == zmq.ZMQ.ZMQ_EVENT_DISCONNECTED) {
            boolean more = true;
            while (more) {
                more = read();
            }
            wasLost = heardAt > 0;
            end(wasLost ? "the connection was lost" : "the connection ended in the handshake"
                    + (greetedAt > 0 ? ": check the CURVE keys" : ": check the port, and whether the node uses CURVE"));
        }
    }

    /**
     * Works around a race in JeroMQ 0.6.0. Its poller can cancel the selection key of a new connection together with
     * that of the finished connect, and registers it again only when its set of channels next changes. The handshake
     * stalls until then, so a listener that is closed at once provides such a change.
     */
    private void unstall(long delay) {
        loop.after(delay, () -> {
            if (closed || heardAt > 0) {
                return;
            }
            try (ZMQ.Socket listener = loop.context.socket(SocketType.PUSH)) {
                listener.bind("tcp://127.0.0.1:*");
            } catch (ZMQException | IllegalStateException e) {
                Loop.LOG.log(Level.DEBUG, "cannot wake JeroMQ's poller; a stalled handshake will time out", e);
            }
            unstall(2 * delay);
        });
    }

    /** Registers the token if it is new here, and returns the slot that records select it with. */
    int slotOf(String current) {
        if (!current.equals(token)) {
            token = current;
            send(0, WireRecord.TOKEN, 0, TOKEN_SLOT, current.getBytes(StandardCharsets.UTF_8));
        }
        return current.isEmpty() ? 0 : TOKEN_SLOT;
    }

    /** Sends a further record of an open stream. */
    void sendOnStream(int method, int kind, long id, byte[] payload) {
        send(method, kind, slotOf(token), id, payload);
    }

    void send(int method, int kind, int slot, long id, byte[] payload) {
        ByteBuffer out = reserve(WireRecord.HEADER_BYTES + payload.length);
        WireRecord.write(out, method, kind, slot, id, payload);
    }

    /** Sends a write in a session, or with null in none. The session record must be in the same batch. */
    void sendWrite(Session session, int method, int slot, long id, byte[] payload) {
        byte[] secret = session == null ? new byte[0] : session.secret;
        int bytes = 2 * WireRecord.HEADER_BYTES + secret.length + payload.length;
        if (bytes > batch.remaining()) {
            endBatch();
        }
        if (session == batchSession) {
            send(method, WireRecord.CALL, slot, id, payload);
            return;
        }
        ByteBuffer out = reserve(bytes);
        WireRecord.write(out, 0, WireRecord.SESSION, 0, session == null ? id : session.lowestPending(), secret);
        WireRecord.write(out, method, WireRecord.CALL, slot, id, payload);
        batchSession = out == batch ? session : null;
    }

    /** A buffer for exactly so many more bytes: the current batch, or for a large record a batch of its own. */
    private ByteBuffer reserve(int bytes) {
        if (bytes > batch.remaining()) {
            endBatch();
        }
        if (bytes <= BATCH_BYTES) {
            return batch;
        }
        byte[] large = new byte[bytes];
        unsent.add(large);
        return ByteBuffer.wrap(large).order(ByteOrder.LITTLE_ENDIAN);
    }

    private void endBatch() {
        if (batch.position() > 0) {
            unsent.add(Arrays.copyOf(batch.array(), batch.position()));
            batch.clear();
        }
        batchSession = null;
    }

    void flush() {
        if (socket == null || closed) {
            return;
        }
        endBatch();
        for (byte[] frame : unsent) {
            if (!socket.send(frame, ZMQ.DONTWAIT)) {
                loop.execute(() -> monitor(zmq.ZMQ.ZMQ_EVENT_DISCONNECTED));
                break;
            }
        }
        unsent.clear();
    }

    /** Handles some of the frames that have arrived. Returns whether there were any. */
    boolean read() {
        int frames = 0;
        try {
            while (socket != null && !closed && frames < FRAMES_PER_TURN) {
                byte[] frame = socket.recv(ZMQ.DONTWAIT);
                if (frame == null) {
                    break;
                }
                frames++;
                if (socket.hasReceiveMore()) {
                    throw new ProtocolViolation("a message with several frames");
                }
                if (frame.length > 0) {
                    receive(WireRecord.split(frame));
                }
            }
        } catch (ProtocolViolation e) {
            end(e.getMessage());
        }
        return frames > 0;
    }

    private void receive(List<WireRecord> frame) {
        patience.cancel();
        heardAt = loop.now();
        List<WireRecord> records = frame;
        WireRecord first = frame.get(0);
        if (first.kind() == WireRecord.CHUNK && frame.size() == 1) {
            chunks.add(first.payload());
            if (first.status() != 0) {
                return;
            }
            records = WireRecord.split(joinChunks());
        } else if (!chunks.isEmpty()) {
            throw new ProtocolViolation("a batch between the chunks of another");
        }
        for (WireRecord record : parts.join(records)) {
            if (record.kind() == WireRecord.CHUNK) {
                throw record.unexpected();
            }
            if (record.id() == 0 && record.status() != 0) {
                throw new ProtocolViolation("the node rejected a batch: " + record.error().getMessage());
            }
            if (!closed) {
                handler.received(this, record);
            }
        }
    }

    private byte[] joinChunks() {
        long bytes = chunks.stream().mapToLong(ByteBuffer::remaining).sum();
        if (bytes > Integer.MAX_VALUE - WireRecord.HEADER_BYTES) {
            throw new ProtocolViolation("a batch of more than 2 GiB");
        }
        ByteBuffer joined = ByteBuffer.allocate((int) bytes);
        chunks.forEach(joined::put);
        chunks.clear();
        return joined.array();
    }

    void end(String reason) {
        end(new UnavailableException(Errors.UNAVAILABLE, address + ": " + reason));
    }

    /** Closes the connection and tells its owner. */
    void end(KvorumException reason) {
        if (!closed) {
            Loop.LOG.log(Level.DEBUG, reason::getMessage);
            close();
            handler.ended(this, reason);
        }
    }

    void close() {
        if (closed) {
            return;
        }
        closed = true;
        patience.cancel();
        loop.connections.remove(this);
        if (key != null) {
            key.cancel();
        }
        if (socket != null) {
            socket.close();
        }
    }
}
