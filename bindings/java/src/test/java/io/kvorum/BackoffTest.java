package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** The limit that takes too long for the conformance suite to reach. */
class BackoffTest {
    @Test
    void loginsWaitForUpToOneMinuteHoweverOftenTheyFail() {
        var delays = IntStream.range(7, 1000).mapToLong(Backoff.LOGIN::nanos).summaryStatistics();
        assertTrue(delays.getMin() >= 30 * Loop.SECOND);
        assertTrue(delays.getMax() > 50 * Loop.SECOND && delays.getMax() <= 60 * Loop.SECOND);
    }
}
