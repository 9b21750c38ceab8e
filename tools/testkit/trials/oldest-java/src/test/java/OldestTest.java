import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.time.Duration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import trireme.testkit.Trireme;
import trireme.testkit.TriremeTest;

/** The package on the oldest Java that it supports. shop.yaml is the file in examples/resources. */
@Timeout(120)
@TriremeTest(replicas = 3, resources = "shop.yaml", topics = "Orders", groups = "audit")
class OldestTest {
    @Test
    void everyCommandWorks(Trireme broker) {
        assertEquals("1.8", System.getProperty("java.specification.version"));
        assertFalse(broker.password("shop").isEmpty());
        broker.createTopic("Reminders", Trireme.MessageType.DELAY, 4);
        broker.createGroup("mail", false, 16);
        broker.advanceClock(Duration.ofMinutes(30));
        broker.killLeader();
        assertThrows(IllegalStateException.class, () -> broker.createGroup("no spaces", false, 16));
    }
}
