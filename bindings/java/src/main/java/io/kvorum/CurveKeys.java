package io.kvorum;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.zeromq.ZMQ;

/** The cluster's public key and the client's key pair. */
record CurveKeys(byte[] server, byte[] publicKey, byte[] secretKey) {
    private static final String Z85_KEY = "[0-9a-zA-Z.\\-:+=^!/*?&<>()\\[\\]{}@%$#]{40}";

    /** Reads the files that {@code kvorum keygen} writes. */
    static CurveKeys load(Path serverKey, Path clientKey) {
        return new CurveKeys(read(serverKey, "public-key"), read(clientKey, "public-key"),
                read(clientKey, "secret-key"));
    }

    private static byte[] read(Path file, String field) {
        String text;
        try {
            text = Files.readString(file, StandardCharsets.ISO_8859_1);
        } catch (IOException e) {
            throw new UncheckedIOException("cannot read the CURVE key " + file, e);
        }
        Matcher line = Pattern.compile("(?m)^\\s*" + field + "\\s*=\\s*[\"']?(" + Z85_KEY + ")[\"']?\\s*$")
                .matcher(text);
        if (!line.find()) {
            throw new IllegalArgumentException(file + " has no " + field + " of 40 Z85 characters"
                    + (field.equals("secret-key") ? ": the file NAME.key_secret is needed" : ""));
        }
        return ZMQ.Curve.z85Decode(line.group(1));
    }
}
