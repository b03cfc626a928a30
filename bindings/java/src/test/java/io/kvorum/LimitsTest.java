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
    private final Members.Member near = List.copyOf(members.all()).get(0);
    private final Members.Member far = List.copyOf(members.all()).get(1);

    private long millisFor(Members.Member member) {
        return members.greetingNanos(member) / Loop.MILLISECOND;
    }

    @Test
    void aDialGetsTwiceTheTimeOfTheLastGreeting() {
        assertEquals(2000, millisFor(far));
        members.greeted(near, 400 * Loop.MILLISECOND);
        assertEquals(800, millisFor(far));
    }

    @Test
    void theLimitOfASlowMemberKeepsGrowingWhileAnotherSucceeds() {
        for (int expected : List.of(300, 600, 1200, 2000, 2000)) {
            members.greeted(near, 1);
            assertEquals(300, millisFor(near));
            assertEquals(expected, millisFor(far));
            members.greetingTimedOut(far, members.greetingNanos(far));
            assertEquals(millisFor(far), millisFor(near));
        }
        members.greeted(far, 1);
        assertEquals(300, millisFor(far));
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
