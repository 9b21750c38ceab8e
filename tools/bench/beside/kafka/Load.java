import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Sends messages with Kafka's own client, and keeps a fixed number of them on their way.
 *
 * <p>{@code Load SERVERS REPLICAS PRODUCERS IN_FLIGHT_EACH BODY_BYTES BATCH WARMUP_SECONDS SECONDS RATE}, where BATCH is {@code alone} or
 * {@code batches}, and RATE is the most messages a second, or 0. Prints {@code measuring} when the warm-up is over, and the figures at the end.
 */
public final class Load {
    /** Latencies are counted in steps of so many microseconds, up to ten seconds. */
    private static final int STEP_US = 10;

    private static final AtomicIntegerArray LATENCIES = new AtomicIntegerArray(1_000_000);
    private static final AtomicLong FAILED = new AtomicLong();

    /** A pause is made up for only as far as this. */
    private static final long BEHIND_MAX_NS = 100_000_000;
    private static final AtomicLong DUE_NS = new AtomicLong(System.nanoTime());

    private static volatile boolean isMeasuring;

    public static void main(String[] words) throws Exception {
        String servers = words[0];
        short replicas = Short.parseShort(words[1]);
        int producers = Integer.parseInt(words[2]);
        int inFlight = Integer.parseInt(words[3]);
        byte[] body = new byte[Integer.parseInt(words[4])];
        long warmupMs = 1000 * Long.parseLong(words[6]);
        long ms = 1000 * Long.parseLong(words[7]);
        int rate = Integer.parseInt(words[8]);

        try (Admin admin = Admin.create(Map.of("bootstrap.servers", servers))) {
            while (admin.describeCluster().nodes().get().size() < replicas) {
                Thread.sleep(100);
            }
            if (!admin.listTopics().names().get().contains("bench")) {
                admin.createTopics(List.of(new NewTopic("bench", Optional.of(8), Optional.of(replicas)))).all().get();
            }
        }
        Properties settings = new Properties();
        settings.put("bootstrap.servers", servers);
        settings.put("acks", "all");
        if (words[5].equals("alone")) {
            settings.put("batch.size", 0);
            settings.put("linger.ms", 0);
        }
        for (int number = 0; number < producers; number++) {
            var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
            Thread thread = new Thread(() -> send(producer, inFlight, body, rate));
            thread.setDaemon(true);
            thread.start();
        }
        Thread.sleep(warmupMs);
        isMeasuring = true;
        System.out.println("measuring");
        Thread.sleep(ms);
        isMeasuring = false;
        System.out.println(figures());
        System.out.flush();
        Runtime.getRuntime().halt(0);
    }

    private static void send(KafkaProducer<byte[], byte[]> producer, int inFlight, byte[] body, int rate) {
        Semaphore room = new Semaphore(inFlight);
        while (true) {
            room.acquireUninterruptibly();
            if (rate > 0) {
                long now = System.nanoTime();
                LockSupport.parkNanos(DUE_NS.updateAndGet(due -> Math.max(due, now - BEHIND_MAX_NS) + 1_000_000_000 / rate) - now);
            }
            long begin = System.nanoTime();
            producer.send(new ProducerRecord<>("bench", body), (stored, error) -> {
                room.release();
                if (!isMeasuring) {
                    return;
                }
                if (error == null) {
                    long step = (System.nanoTime() - begin) / 1000 / STEP_US;
                    LATENCIES.incrementAndGet((int) Math.min(step, LATENCIES.length() - 1));
                } else {
                    FAILED.incrementAndGet();
                }
            });
        }
    }

    private static String figures() {
        long messages = 0;
        for (int step = 0; step < LATENCIES.length(); step++) {
            messages += LATENCIES.get(step);
        }
        return String.format("{\"messages\": %d, \"failed\": %d, \"p50_us\": %d, \"p99_us\": %d}",
            messages, FAILED.get(), latencyUs(messages * 50 / 100), latencyUs(messages * 99 / 100));
    }

    /** The latency that so many messages did not exceed. */
    private static long latencyUs(long messages) {
        int step = 0;
        for (long passed = LATENCIES.get(0); passed < messages; passed += LATENCIES.get(step)) {
            step++;
        }
        return (long) (step + 1) * STEP_US;
    }
}
