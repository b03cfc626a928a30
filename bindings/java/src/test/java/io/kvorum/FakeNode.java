package io.kvorum;

import com.google.protobuf.ByteString;
import com.google.protobuf.MessageLite;
import io.kvorum.proto.Endpoint;
import io.kvorum.proto.HelloRequest;
import io.kvorum.proto.HelloResponse;
import io.kvorum.proto.SessionOpenResponse;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.util.ArrayDeque;
import java.util.Objects;
import java.util.Queue;
import org.zeromq.SocketType;
import org.zeromq.ZMQ;

/** A request port and a watch port on loopback, whose responses a test gives one by one. */
final class FakeNode implements AutoCloseable {
    static final byte[] NOTHING = new byte[0];

    private final ZMQ.Context context = ZMQ.context(1);
    private final ZMQ.Socket socket = context.socket(SocketType.ROUTER);
    private final Queue<Request> requests = new ArrayDeque<>();
    final String endpoint;
    String watchEndpoint;
    boolean sessions = true;
    boolean cancellation = true;
    int sessionsOpened;

    /** A record from the client, with the session record before it in its batch. */
    record Request(byte[] peer, WireRecord record, String session, long acknowledged) { }

    FakeNode() {
        socket.setLinger(0);
        socket.setReceiveTimeOut(60_000);
        endpoint = "127.0.0.1:" + socket.bindToRandomPort("tcp://127.0.0.1");
        watchEndpoint = endpoint;
    }

    /** The next record of this method and kind. Hello and SessionOpen are answered, and others are skipped. */
    Request expect(Method method, int kind) {
        while (true) {
            if (requests.isEmpty()) {
                receive();
                continue;
            }
            Request request = requests.remove();
            int number = request.record().method();
            if (number == method.number && request.record().kind() == kind) {
                return request;
            } else if (number == Method.HELLO.number) {
                reply(request, HelloResponse.newBuilder().setSessions(sessions).setRequestBytesMax(1 << 20)
                        .setCancellation(cancellation)
                        .setWatches(request.record().parse(HelloRequest.parser()).getWatches())
                        .addMembers(Endpoint.newBuilder().setNative(endpoint).setWatch(watchEndpoint)).build());
            } else if (number == Method.SESSION_OPEN.number) {
                reply(request, SessionOpenResponse.newBuilder()
                        .setSession(ByteString.copyFromUtf8("s" + ++sessionsOpened)).build());
            }
        }
    }

    Request expect(Method method) {
        return expect(method, WireRecord.CALL);
    }

    /** The next record, whatever it is. */
    Request next() {
        while (requests.isEmpty()) {
            receive();
        }
        return requests.remove();
    }

    private void receive() {
        byte[] peer = Objects.requireNonNull(socket.recv(), "the client sent nothing");
        String session = "";
        long acknowledged = 0;
        for (WireRecord record : WireRecord.split(socket.recv())) {
            if (record.kind() == WireRecord.SESSION) {
                session = StandardCharsets.UTF_8.decode(record.payload()).toString();
                acknowledged = record.id();
            } else if (record.method() == Method.AUTH_STATUS.number && record.status() == 0) {
                // A check of the connection state, which can come at any time.
                respond(new Request(peer, record, session, acknowledged), WireRecord.REPLY, 0, NOTHING);
            } else {
                requests.add(new Request(peer, record, session, acknowledged));
            }
        }
    }

    static byte[] encode(int method, int kind, int status, long id, byte[] payload) {
        ByteBuffer out = ByteBuffer.allocate(WireRecord.HEADER_BYTES + payload.length).order(ByteOrder.LITTLE_ENDIAN);
        return WireRecord.write(out, method, kind, status, id, payload).array();
    }

    /** Sends one message with these frames. */
    void send(Request to, byte[]... frames) {
        socket.sendMore(to.peer());
        for (int i = 0; i < frames.length; i++) {
            socket.send(frames[i], i + 1 < frames.length ? ZMQ.SNDMORE : 0);
        }
    }

    void respond(Request to, int kind, int status, byte[] payload) {
        send(to, encode(to.record().method(), kind, status, to.record().id(), payload));
    }

    void reply(Request to, MessageLite response) {
        respond(to, to.record().kind() == WireRecord.CALL ? WireRecord.REPLY : WireRecord.STREAM_MESSAGE, 0,
                response.toByteArray());
    }

    void fail(Request to, int code, String text) {
        respond(to, to.record().kind() == WireRecord.CALL ? WireRecord.REPLY : WireRecord.STREAM_CLOSE, code,
                text.getBytes(StandardCharsets.UTF_8));
    }

    @Override
    public void close() {
        socket.close();
        context.term();
    }
}
