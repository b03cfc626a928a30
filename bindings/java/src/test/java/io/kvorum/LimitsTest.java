package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.junit.jupiter.api.Test;

/** The time limits of dials and of refused watches. */
class LimitsTest {
    private final Members members =
            new Members(List.of(new Address("localhost", 1), new Address("localhost", 2)), false, false);

    private long millis() {
        return members.greetingNanos() / Loop.MILLISECOND;
    }

    @Test
    void aDialGetsSomewhatMoreThanTheQuickestGreetingHasTaken() {
        assertEquals(2000, millis());
        members.greeted(400 * Loop.MILLISECOND);
        members.greeted(900 * Loop.MILLISECOND);
        assertEquals(600, millis());
    }

    @Test
    void theLimitGrowsWithTheLostTimeUntilTheClientHasRecovered() {
        for (int expected : List.of(300, 300, 300, 450, 675, 1012, 1518, 2000)) {
            members.greeted(1);
            assertEquals(expected, millis());
            members.greetingTimedOut(members.greetingNanos());
        }
        members.recovered();
        assertEquals(300, millis());
    }

    @Test
    void refusalsArePermanentAfterAMinuteWithoutAGap() {
        Refusals refusals = new Refusals();
        refusals.add(0);
        for (long seconds = 100; seconds <= 160; seconds += 10) {
            assertFalse(refusals.arePermanent());
            refusals.add(seconds * Loop.SECOND);
        }
        assertTrue(refusals.arePermanent());
        refusals.clear();
        assertFalse(refusals.arePermanent());
    }
}
