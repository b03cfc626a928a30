package io.kvorum;

import java.math.BigInteger;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.spec.NamedParameterSpec;
import java.security.spec.XECPrivateKeySpec;
import java.security.spec.XECPublicKeySpec;
import java.util.Arrays;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.crypto.KeyAgreement;
import org.zeromq.ZMQ;

/** Finds CURVE keys in text. {@code source} names the text in errors, none of which repeats any of it. */
final class CurveText {
    private static final Pattern Z85_KEY = Pattern.compile("[0-9a-zA-Z.\\-:+=^!/*?&<>()\\[\\]{}@%$#]{40}");
    private static final Pattern FIELD_NAME = Pattern.compile("(public|secret)-key");
    private static final BigInteger BASE_POINT = BigInteger.valueOf(9);

    private CurveText() { }

    /** The keys in the content of a key file. The secret one is null if the file has none. */
    static CurveKeys.Pair ofFile(String source, String content) {
        String damaged = source + " is damaged, or is not a file of CURVE keys: ";
        String text = trim(content);
        String publicKey = field(text, "public-key");
        String secretKey = field(text, "secret-key");
        if (publicKey == null) {
            throw new IllegalArgumentException(damaged + "it has no public key");
        }
        if (!isKey(publicKey) || secretKey != null && !isKey(secretKey)) {
            throw new IllegalArgumentException(damaged + "a key is not 40 characters of Z85");
        }
        byte[] publicBytes = ZMQ.Curve.z85Decode(publicKey);
        CurveKeys.Pair pair = secretKey == null ? new CurveKeys.Pair(publicBytes, null) : pairOf(secretKey);
        if (!Arrays.equals(pair.publicKey(), publicBytes)) {
            throw new IllegalArgumentException(damaged + "its two keys do not belong together");
        }
        return pair;
    }

    /** The key pair in the content of a secret key file. */
    static CurveKeys.Pair ofSecretFile(String source, String content) {
        CurveKeys.Pair pair = ofFile(source, content);
        if (pair.secretKey() == null) {
            throw new IllegalArgumentException(source + " has no secret key: the file NAME.key_secret is needed");
        }
        return pair;
    }

    /** The public key in the content of a key file, or the bare one. */
    static byte[] publicKeyOfData(String source, String data) {
        String key = bareKey(source, data);
        return key == null ? ofFile(source, data).publicKey() : ZMQ.Curve.z85Decode(key);
    }

    /** The key pair in the content of a secret key file, or that of a bare secret key. */
    static CurveKeys.Pair pairOfData(String source, String data) {
        String key = bareKey(source, data);
        return key == null ? ofSecretFile(source, data) : pairOf(key);
    }

    /** The bare key, or null if the data is the content of a key file. */
    private static String bareKey(String source, String data) {
        String text = trim(data);
        if (text.isEmpty()) {
            throw new IllegalArgumentException(source + " is empty");
        }
        if (FIELD_NAME.matcher(text).find() && text.chars().anyMatch(Character::isWhitespace)) {
            return null;
        }
        if (isKey(text) && !text.endsWith(".key")) {
            return text;
        }
        throw new IllegalArgumentException(source + " is neither the content of a key file nor a key of 40 Z85"
                + " characters. For a path, use curve(Path, Path)");
    }

    /** Removes a byte order mark and the surrounding whitespace. */
    private static String trim(String text) {
        return text.replace("\uFEFF", "").strip();
    }

    private static String field(String text, String name) {
        Matcher line = Pattern.compile("(?m)^[ \\t]*" + name + "[ \\t]*=[ \\t]*[\"']?([^\"'\\s]*)").matcher(text);
        return line.find() ? line.group(1) : null;
    }

    /** Whether the text is 32 bytes in Z85. Five digits that exceed 32 bits do not survive the round trip. */
    private static boolean isKey(String text) {
        return Z85_KEY.matcher(text).matches() && text.equals(ZMQ.Curve.z85Encode(ZMQ.Curve.z85Decode(text)));
    }

    /** Derives the public key, which is the secret one times the curve's base point (RFC 7748). */
    private static CurveKeys.Pair pairOf(String secretKey) {
        byte[] secret = ZMQ.Curve.z85Decode(secretKey);
        try {
            KeyFactory keys = KeyFactory.getInstance("X25519");
            KeyAgreement product = KeyAgreement.getInstance("X25519");
            product.init(keys.generatePrivate(new XECPrivateKeySpec(NamedParameterSpec.X25519, secret)));
            product.doPhase(keys.generatePublic(new XECPublicKeySpec(NamedParameterSpec.X25519, BASE_POINT)), true);
            return new CurveKeys.Pair(product.generateSecret(), secret);
        } catch (GeneralSecurityException e) {
            throw new IllegalStateException("this Java runtime lacks X25519, which CURVE keys need", e);
        }
    }
}
