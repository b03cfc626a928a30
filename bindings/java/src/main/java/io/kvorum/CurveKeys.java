package io.kvorum;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.function.Supplier;
import java.util.regex.Pattern;

/**
 * The cluster's public key and the client's key pair, from memory or from the files that {@code kvorum keygen} writes.
 * Files are read again for each connection, so keys can be rotated. One that is missing or half written keeps its last
 * key.
 */
final class CurveKeys {
    /** A plain name that is shorter than any key, or that has a suffix such as ".key". */
    private static final Pattern HARMLESS = Pattern.compile("[\\w./-]{1,31}|[\\w./@~-]+\\.[a-z_]+");

    record Pair(byte[] publicKey, byte[] secretKey) { }

    private final Supplier<byte[]> serverSource;
    private final Supplier<Pair> clientSource;
    private byte[] server;
    private Pair client;

    private CurveKeys(Supplier<byte[]> serverSource, Supplier<Pair> clientSource) {
        this.serverSource = serverSource;
        this.clientSource = clientSource;
        server = serverSource.get();
        client = clientSource.get();
    }

    /** Throws if a file is unusable now. */
    static CurveKeys ofFiles(Path serverFile, Path clientFile) {
        checkPath("serverKey", serverFile);
        checkPath("clientKey", clientFile);
        return new CurveKeys(() -> CurveText.ofFile(serverFile.toString(), read(serverFile)).publicKey(),
                () -> CurveText.ofSecretFile(clientFile.toString(), read(clientFile)));
    }

    /** Each argument is the content of a key file, or a bare key. Throws if one is neither. */
    static CurveKeys ofData(String serverData, String clientData) {
        byte[] serverKey = CurveText.publicKeyOfData("serverKey", serverData);
        Pair pair = CurveText.pairOfData("clientKey", clientData);
        return new CurveKeys(() -> serverKey, () -> pair);
    }

    synchronized byte[] server() {
        server = reread(serverSource, server);
        return server;
    }

    synchronized Pair client() {
        client = reread(clientSource, client);
        return client;
    }

    /** Throws unless errors may repeat {@code file}. A value that names no file could be the secret key itself. */
    private static void checkPath(String name, Path file) {
        if (file.toString().isEmpty()) {
            throw new IllegalArgumentException(name + " must not be empty");
        }
        if (!HARMLESS.matcher(file.toString()).matches() && !Files.exists(file)) {
            throw new UncheckedIOException("cannot read the CURVE key: " + name + " takes the name of a file, not the"
                    + " key itself, for which there is curveData. The value is not shown, because it could be a key",
                    new NoSuchFileException(name));
        }
    }

    private static <T> T reread(Supplier<T> source, T last) {
        try {
            return source.get();
        } catch (UncheckedIOException | IllegalArgumentException e) {
            Loop.LOG.log(System.Logger.Level.DEBUG, "the previous CURVE key stays in use", e);
            return last;
        }
    }

    private static String read(Path file) {
        try {
            return new String(Files.readAllBytes(file), StandardCharsets.UTF_8);
        } catch (IOException e) {
            throw new UncheckedIOException("cannot read the CURVE key " + file, e);
        }
    }
}
