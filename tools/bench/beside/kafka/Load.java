import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Sends messages with Kafka's own client, and keeps a fixed number of them in flight.
 *
 * <p>{@code Load SERVERS REPLICAS PRODUCERS IN_FLIGHT BODY_BYTES KIND WARMUP_SECONDS SECONDS RATE}, where KIND is {@code alone},
 * {@code batches} or {@code consumed}, and RATE is the messages a second of one producer, or 0. After the warm-up it measures once for
 * each line of its input, and sends nothing in between. So its own JVM stays warm while other systems take their turns. Prints
 * {@code measuring} before each measurement, and the results after it.
 */
public final class Load {
    private static final int PARTITIONS = 8;
    private static final Latencies SENT = new Latencies();
    private static final Latencies RECEIVED = new Latencies();
    private static final AtomicLong FAILED = new AtomicLong();

    /** A lower rate would not get the client's code compiled. */
    private static final int WARMUP_RATE_MIN = 5_000;
    private static final long FORMED_WITHIN_NS = Duration.ofMinutes(2).toNanos();

    /** After a pause, the load runs for so long before it is measured. */
    private static final long LEAD_IN_MS = 1000;
    /** The main thread holds this lock during a pause. */
    private static final Object PAUSE = new Object();

    private static volatile boolean isPaused;
    private static volatile boolean isWarm;
    private static volatile boolean isMeasuring;

    public static void main(String[] words) throws Exception {
        String servers = words[0];
        short replicas = Short.parseShort(words[1]);
        // A producer that is shared makes larger batches. Source: Kafka's `KafkaProducer`.
        int producers = words[5].equals("batches") ? 1 : Integer.parseInt(words[2]);
        int inFlight = Integer.parseInt(words[3]) / producers;
        int bodyBytes = Integer.parseInt(words[4]);
        int rate = Integer.parseInt(words[8]);

        try (Admin admin = Admin.create(Map.of("bootstrap.servers", servers))) {
            long begin = System.nanoTime();
            while (admin.describeCluster().nodes().get().size() < replicas) {
                if (System.nanoTime() - begin > FORMED_WITHIN_NS) {
                    throw new IllegalStateException("fewer than " + replicas + " brokers have started");
                }
                Thread.sleep(100);
            }
            if (!admin.listTopics().names().get().contains("bench")) {
                admin.createTopics(List.of(new NewTopic("bench", Optional.of(PARTITIONS), Optional.of(replicas)))).all().get();
            }
        }
        Properties settings = new Properties();
        settings.put("bootstrap.servers", servers);
        if (words[5].equals("consumed")) {
            var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            consumer.assign(IntStream.range(0, PARTITIONS).mapToObj(number -> new TopicPartition("bench", number)).toList());
            consumer.assignment().forEach(consumer::position);
            start(() -> receive(consumer));
        }
        settings.put("acks", "all");
        if (words[5].equals("batches")) {
            // Source: Confluent, "How to optimize a Kafka producer for throughput".
            settings.putAll(Map.of("batch.size", 200_000, "linger.ms", 10));
        } else {
            // At a fixed rate no message waits, but those that queue up share a batch.
            settings.putAll(rate > 0 ? Map.of("linger.ms", 0) : Map.of("linger.ms", 0, "batch.size", 0));
        }
        for (int number = 0; number < producers; number++) {
            var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
            producer.partitionsFor("bench");
            start(() -> send(producer, inFlight, new byte[bodyBytes], rate, Math.max(rate, WARMUP_RATE_MIN / producers)));
        }
        long warmupMs = 1000 * Long.parseLong(words[6]);
        Thread.sleep(warmupMs * 4 / 5);
        isWarm = true;
        Thread.sleep(warmupMs / 5);
        while (awaitTurn()) {
            Thread.sleep(LEAD_IN_MS);
            measure(1000 * Long.parseLong(words[7]));
        }
    }

    /** Pauses the producers until the input has a line. Returns false at its end. */
    private static boolean awaitTurn() {
        synchronized (PAUSE) {
            isPaused = true;
            boolean hasTurn = IO.readln() != null;
            isPaused = false;
            return hasTurn;
        }
    }

    private static void measure(long durationMs) throws InterruptedException {
        SENT.clear();
        RECEIVED.clear();
        FAILED.set(0);
        isMeasuring = true;
        long begin = System.nanoTime();
        System.out.println("measuring");
        Thread.sleep(durationMs);
        isMeasuring = false;
        double seconds = (System.nanoTime() - begin) / 1e9;
        long perSecond = Math.round(SENT.count() / seconds);
        System.out.println("{\"acknowledged_per_second\": " + perSecond + ", \"failed\": " + FAILED + ", \"send\": " + SENT
            + ", \"end_to_end\": " + RECEIVED + "}");
    }

    private static void start(Runnable work) {
        Thread thread = new Thread(work);
        thread.setDaemon(true);
        thread.setUncaughtExceptionHandler((failed, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        thread.start();
    }

    private static void send(KafkaProducer<byte[], byte[]> producer, int inFlight, byte[] body, int rate, int warmupRate) {
        Semaphore room = new Semaphore(inFlight);
        long next = System.nanoTime();
        while (true) {
            room.acquireUninterruptibly();
            if (isPaused) {
                synchronized (PAUSE) {
                    // Only waits for the end of the pause.
                }
            }
            // What the warm-up has not managed to send is not made up for.
            if (rate == 0 || !isMeasuring) {
                next = Math.max(next, System.nanoTime());
            }
            long due = next;
            next += rate == 0 ? 0 : 1_000_000_000 / (isWarm ? rate : warmupRate);
            for (long left; (left = due - System.nanoTime()) > 0; ) {
                LockSupport.parkNanos(left);
            }
            // The producer has copied the body when `send` returns.
            ByteBuffer.wrap(body).putLong(due);
            producer.send(new ProducerRecord<>("bench", body), (stored, error) -> {
                room.release();
                if (error == null) {
                    SENT.add(due);
                } else if (isMeasuring) {
                    FAILED.incrementAndGet();
                }
            });
        }
    }

    private static void receive(KafkaConsumer<byte[], byte[]> consumer) {
        while (true) {
            consumer.poll(Duration.ofSeconds(1)).forEach(message -> RECEIVED.add(ByteBuffer.wrap(message.value()).getLong()));
        }
    }

    /** Counted in steps of 10 microseconds, up to ten seconds. */
    private static final class Latencies {
        private static final int STEP_US = 10;

        private final AtomicIntegerArray steps = new AtomicIntegerArray(1_000_000);

        void add(long due) {
            if (isMeasuring) {
                steps.incrementAndGet((int) Math.min((System.nanoTime() - due) / 1000 / STEP_US, steps.length() - 1));
            }
        }

        void clear() {
            IntStream.range(0, steps.length()).forEach(step -> steps.setPlain(step, 0));
        }

        long count() {
            return IntStream.range(0, steps.length()).mapToLong(steps::get).sum();
        }

        /** The latency that so many messages did not exceed. */
        private long microseconds(long messages) {
            int step = 0;
            for (long passed = steps.get(0); passed < messages; passed += steps.get(step)) {
                step++;
            }
            return (long) (step + 1) * STEP_US;
        }

        @Override
        public String toString() {
            long count = count();
            return count == 0 ? "null" : "{\"p50_us\": " + microseconds(count / 2) + ", \"p99_us\": " + microseconds(count * 99 / 100) + "}";
        }
    }
}
