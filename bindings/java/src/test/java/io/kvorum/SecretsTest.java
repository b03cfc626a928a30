package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Keys and passwords that are given by mistake. */
class SecretsTest extends WithFakeNode {
    private static final String MARK = "Zq81xW4e";
    private static final String KEY = MARK.repeat(5);

    private void assertSilent(Path serverKey, Path clientKey) {
        Throwable error = assertThrows(UncheckedIOException.class, () -> builder().curve(serverKey, clientKey));
        for (; error != null; error = error.getCause()) {
            assertFalse(error.toString().contains(MARK));
        }
    }

    @Test
    void noErrorRepeatsSecretKeyInPlaceOfItsPath(@TempDir Path directory) throws IOException {
        Path server = Files.writeString(directory.resolve("server.key"), "public-key = \"" + "0".repeat(40) + "\"");
        for (String key : List.of(KEY, "curve\n    secret-key = \"" + KEY + "\"\n")) {
            assertSilent(server, Path.of(key));
            assertSilent(Path.of(key), server);
        }
        Path missing = Path.of("missing.key");
        assertTrue(assertThrows(UncheckedIOException.class, () -> builder().curve(server, missing))
                .getMessage().contains("missing.key"));
    }

    @Test
    void emptyPathsAndPasswordsAreRefused() {
        assertThrows(IllegalArgumentException.class, () -> builder().curve(Path.of(""), Path.of("")));
        assertThrows(IllegalArgumentException.class, () -> client.auth().addUser("ada", ""));
    }
}
