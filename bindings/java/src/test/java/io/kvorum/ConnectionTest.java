package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.InputStream;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.channels.ClosedChannelException;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.zeromq.SocketType;
import org.zeromq.ZMQ;
import zmq.ZError;

class ConnectionTest implements Connection.Handler {
    private static final int PATIENCE_SECONDS = 20;

    private final Loop loop = new Loop(null);
    private final CompletableFuture<String> ending = new CompletableFuture<>();

    @Override
    public void received(Connection connection, WireRecord record) { }

    @Override
    public void ended(Connection connection, KvorumException reason) {
        ending.complete(reason.getMessage());
    }

    /** JeroMQ reports the handshake apart from the frames, so a busy I/O thread can read a response before it. */
    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aNodeThatFallsSilentIsNoticed(boolean responseFirst) throws Exception {
        try (ServerSocket server = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            Address address = new Address("127.0.0.1", server.getLocalPort());
            loop.launch(responseFirst ? this::readWithoutRunningTasks : () -> { }, () -> { });
            loop.execute(() -> new Connection(loop, address, 0, PATIENCE_SECONDS * Loop.SECOND, null, this));
            server.setSoTimeout(PATIENCE_SECONDS * 1000);
            try (Socket node = server.accept()) {
                node.setSoTimeout(PATIENCE_SECONDS * 1000);
                greetAndRespondOnce(node.getInputStream(), node.getOutputStream());
                assertEquals(address + ": the node is silent", ending.get(PATIENCE_SECONDS, TimeUnit.SECONDS));
            }
        } finally {
            loop.execute(loop::stop);
        }
    }

    @Test
    void jeroMqsExceptionsGoToTheLogAndAHarmlessOneIsNoWarning() {
        List<Throwable> warnings = new CopyOnWriteArrayList<>();
        Logger log = Logger.getLogger("io.kvorum");
        Throwable unknown = new IllegalStateException();
        log.setFilter(record -> !warnings.add(record.getThrown()));
        loop.launch(() -> { }, () -> { });
        try {
            var handler = loop.context.getNotificationExceptionHandler();
            handler.uncaughtException(Thread.currentThread(), new ZError.IOException(new ClosedChannelException()));
            handler.uncaughtException(Thread.currentThread(), unknown);
            assertEquals(List.of(unknown), warnings.stream().filter(Objects::nonNull).toList());
        } finally {
            log.setFilter(null);
            loop.execute(loop::stop);
        }
    }

    private void readWithoutRunningTasks() {
        long deadline = loop.now() + PATIENCE_SECONDS * Loop.SECOND;
        for (Connection connection : List.copyOf(loop.connections)) {
            while (!loop.selector.keys().isEmpty() && connection.heardAt == 0 && loop.now() < deadline) {
                connection.read();
                try (ZMQ.Socket listener = loop.context.socket(SocketType.PUSH)) {
                    listener.bind("tcp://127.0.0.1:*"); // As in Connection.unstall, whose timer cannot run now.
                }
                LockSupport.parkNanos(20 * Loop.MILLISECOND);
            }
        }
    }

    /** ZMTP by hand, because a ZeroMQ socket would answer the heartbeats. */
    private static void greetAndRespondOnce(InputStream in, OutputStream out) throws Exception {
        out.write(ByteBuffer.allocate(64).put((byte) 0xff).position(9).put(ascii("\177\3\1NULL")).array());
        in.skipNBytes(64 + 1); // The greeting, and the flags of the client's READY.
        in.skipNBytes(in.read());
        frame(out, 4, ascii("\5READY\13Socket-Type\0\0\0\6ROUTER"));
        frame(out, 0, FakeNode.encode(Method.HELLO.number, WireRecord.REPLY, 0, 1, FakeNode.NOTHING));
    }

    private static void frame(OutputStream out, int flags, byte[] body) throws Exception {
        out.write(ByteBuffer.allocate(2 + body.length).put((byte) flags).put((byte) body.length).put(body).array());
    }

    private static byte[] ascii(String text) {
        return text.getBytes(StandardCharsets.US_ASCII);
    }
}
