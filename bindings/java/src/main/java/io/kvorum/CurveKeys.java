package io.kvorum;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.function.Function;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.zeromq.ZMQ;

/**
 * The cluster's public key and the client's key pair, from the files that {@code kvorum keygen} writes. The files are
 * read again for each connection, so keys can be rotated. One that is missing or half written keeps its last key.
 */
final class CurveKeys {
    private static final String Z85_KEY = "[0-9a-zA-Z.\\-:+=^!/*?&<>()\\[\\]{}@%$#]{40}";
    /** A plain name that is shorter than any key, or that has a suffix such as ".key". */
    private static final Pattern HARMLESS = Pattern.compile("[\\w./-]{1,31}|[\\w./@~-]+\\.[a-z_]+");

    record Pair(byte[] publicKey, byte[] secretKey) { }

    private final Path serverFile;
    private final Path clientFile;
    private byte[] server;
    private Pair client;

    /** Throws if a file is unusable now. */
    CurveKeys(Path serverFile, Path clientFile) {
        this.serverFile = keyPath("serverKey", serverFile);
        this.clientFile = keyPath("clientKey", clientFile);
        server = readPublic(serverFile);
        client = readPair(clientFile);
    }

    synchronized byte[] server() {
        server = reread(serverFile, CurveKeys::readPublic, server);
        return server;
    }

    synchronized Pair client() {
        client = reread(clientFile, CurveKeys::readPair, client);
        return client;
    }

    /** Returns {@code file} if errors may repeat it. A value that names no file could be the secret key itself. */
    private static Path keyPath(String name, Path file) {
        if (file.toString().isEmpty()) {
            throw new IllegalArgumentException(name + " must not be empty");
        }
        if (HARMLESS.matcher(file.toString()).matches() || Files.exists(file)) {
            return file;
        }
        throw new UncheckedIOException("cannot read the CURVE key: " + name + " takes the name of a file, not the key"
                + " itself. The value is not shown, because it could be a key", new NoSuchFileException(name));
    }

    private static <T> T reread(Path file, Function<Path, T> read, T last) {
        try {
            return read.apply(file);
        } catch (UncheckedIOException | IllegalArgumentException e) {
            Loop.LOG.log(System.Logger.Level.DEBUG, "the previous CURVE key stays in use", e);
            return last;
        }
    }

    private static byte[] readPublic(Path file) {
        return find(file, read(file), "public-key");
    }

    private static Pair readPair(Path file) {
        String text = read(file);
        return new Pair(find(file, text, "public-key"), find(file, text, "secret-key"));
    }

    private static String read(Path file) {
        try {
            return Files.readString(file, StandardCharsets.ISO_8859_1);
        } catch (IOException e) {
            throw new UncheckedIOException("cannot read the CURVE key " + file, e);
        }
    }

    private static byte[] find(Path file, String text, String field) {
        Matcher line = Pattern.compile("(?m)^\\s*" + field + "\\s*=\\s*[\"']?(" + Z85_KEY + ")[\"']?\\s*$")
                .matcher(text);
        if (!line.find()) {
            throw new IllegalArgumentException(file + " has no " + field + " of 40 Z85 characters"
                    + (field.equals("secret-key") ? ": the file NAME.key_secret is needed" : ""));
        }
        return ZMQ.Curve.z85Decode(line.group(1));
    }
}
