package io.kvorum.driver;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.kvorum.AmbiguousException;
import io.kvorum.CompactedException;
import io.kvorum.KvorumException;
import io.kvorum.RefusedException;
import io.kvorum.UnavailableException;
import java.util.List;
import org.junit.jupiter.api.Test;

/** Like an application's tests, this one is outside the client's package. */
class ExceptionsTest {
    @Test
    void anApplicationCanConstructEachException() {
        for (KvorumException error : List.of(new RefusedException(9, "text"), new UnavailableException(9, "text"),
                new AmbiguousException(9, "text"))) {
            assertEquals(9, error.code());
            assertEquals("text", error.getMessage());
        }
        assertEquals(5, new CompactedException(5).compactRevision());
    }
}
