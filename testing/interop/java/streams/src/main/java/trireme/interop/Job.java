package trireme.interop;

import static trireme.interop.Streams.same;
import static trireme.interop.Streams.until;

import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;

import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.common.protocol.route.BrokerData;
import org.apache.rocketmq.streams.core.RocketMQStream;
import org.apache.rocketmq.streams.core.function.ValueMapperAction;
import org.apache.rocketmq.streams.core.metadata.StreamConfig;
import org.apache.rocketmq.streams.core.rstream.RStream;
import org.apache.rocketmq.streams.core.rstream.StreamBuilder;
import org.apache.rocketmq.streams.core.util.Pair;
import org.apache.rocketmq.streams.core.window.Time;
import org.apache.rocketmq.streams.core.window.WindowBuilder;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * A job of rocketmq-streams with its source topic. Each round feeds it and compares its results with what was fed.
 *
 * <p>The library skips a record whose send to the shuffle topic fails, with any broker. A round therefore begins with probes, until
 * one from every source queue has passed, for every key.
 */
abstract class Job {
    /** Enough to use all eight queues of a shuffle topic. */
    static final int KEYS = 24;
    /** The topic of the sinks. Their serializers note the results and return nothing to send. */
    static final String RESULTS = "Results";

    private final DefaultMQAdminExt admin;
    private final DefaultMQProducer producer;
    /** Unique, because the library keeps a job's state in /tmp/rocksdb under its name. */
    private final String name = getClass().getSimpleName() + ProcessHandle.current().pid();
    private RocketMQStream stream;
    private int rounds;
    /** The probes that have passed the shuffle topic. */
    final Set<String> probes = ConcurrentHashMap.newKeySet();

    Job(DefaultMQAdminExt admin, DefaultMQProducer producer) {
        this.admin = admin;
        this.producer = producer;
    }

    abstract void build(RStream<String> lines, Properties properties);

    /** A line with this key that takes no part in the results. */
    abstract String probe(int round, String key);

    abstract void feedAndCompare(int round) throws Exception;

    void start(String namesrv) throws Exception {
        for (BrokerData broker : admin.examineBrokerClusterInfo().getBrokerAddrTable().values()) {
            admin.createAndUpdateTopicConfig(broker.getBrokerAddrs().get(0L), new TopicConfig(name, 2, 2));
        }
        StreamBuilder builder = new StreamBuilder(name);
        Properties properties = new Properties();
        properties.put(MixAll.NAMESRV_ADDR_PROPERTY, namesrv);
        build(builder.source(name, body -> new Pair<>(null, new String(body, StandardCharsets.UTF_8))), properties);
        stream = new RocketMQStream(builder.build(), properties);
        stream.start();
    }

    void stop() {
        stream.stop();
    }

    void round() throws Exception {
        int round = rounds++;
        List<MessageQueue> queues = producer.fetchPublishMessageQueues(name);
        until("probes that did not pass", 0, () -> {
            int missing = 0;
            for (int n = 0; n < KEYS; n++) {
                String key = "probe-" + round + "-" + n;
                if (!probes.contains(key)) {
                    missing++;
                    producer.send(message(probe(round, key)), queues.get(n % queues.size()));
                }
            }
            Thread.sleep(missing == 0 ? 0 : 800);
            return missing;
        });
        feedAndCompare(round);
    }

    void feed(String line) throws Exception {
        producer.send(message(line));
    }

    private Message message(String line) {
        return new Message(name, line.getBytes(StandardCharsets.UTF_8));
    }

    /** The word count of the library's examples. Its counts go on from round to round. */
    static final class WordCount extends Job {
        private final Map<String, Integer> expected = new TreeMap<>();
        private final Map<String, Integer> counted = new ConcurrentHashMap<>();

        WordCount(DefaultMQAdminExt admin, DefaultMQProducer producer) {
            super(admin, producer);
        }

        @Override
        void build(RStream<String> lines, Properties properties) {
            lines.flatMap((ValueMapperAction<String, List<String>>) line -> List.of(line.split(" ")))
                .keyBy(word -> word)
                .count()
                .sink(RESULTS, (word, count) -> {
                    if (word.startsWith("probe")) {
                        probes.add(word);
                    } else {
                        counted.put(word, count);
                    }
                    return null;
                });
        }

        @Override
        String probe(int round, String key) {
            return key;
        }

        @Override
        void feedAndCompare(int round) throws Exception {
            for (int n = 0; n < 200; n++) {
                List<String> words = List.of("w" + n % KEYS, "w" + n % 7, "the");
                feed(String.join(" ", words));
                words.forEach(word -> expected.merge(word, 1, Integer::sum));
            }
            until("counts", expected, () -> new TreeMap<>(counted));
        }
    }

    /**
     * Counts events in tumbling windows of their own time. A line is "key time".
     *
     * <p>With its defaults the library gives wrong counts with any broker: it drops an event that is two seconds older than one that
     * it read before from another source queue, and one queue's watermark closes the windows of all queues. So this job allows
     * lateness for a whole round, and the event that closes the windows is sent when all others have passed the shuffle topic.
     */
    static final class Windows extends Job {
        private static final long MINUTE = 60_000;
        private static final long ROUND = 1_000 * MINUTE;
        private static final int EVENTS = 600;

        private final AtomicInteger shuffled = new AtomicInteger();
        /** What the windows of each key counted. */
        private final Map<String, List<Integer>> fired = new ConcurrentHashMap<>();

        Windows(DefaultMQAdminExt admin, DefaultMQProducer producer) {
            super(admin, producer);
        }

        @Override
        void build(RStream<String> lines, Properties properties) {
            properties.put(StreamConfig.ALLOW_LATENESS_MILLISECOND, 10 * MINUTE);
            properties.put(StreamConfig.IDLE_TIME_TO_FIRE_WINDOW, Integer.MAX_VALUE);
            lines.selectTimestamp(line -> Long.parseLong(line.split(" ")[1]))
                .keyBy(line -> line.split(" ")[0])
                .window(WindowBuilder.tumblingWindow(Time.minutes(1)))
                .map(line -> {
                    if (line.startsWith("probe")) {
                        probes.add(line.split(" ")[0]);
                    } else if (line.startsWith("k")) {
                        shuffled.incrementAndGet();
                    }
                    return line;
                })
                .count()
                .sink(RESULTS, (key, count) -> {
                    if (key.startsWith("k")) {
                        fired.computeIfAbsent(key, unused -> new CopyOnWriteArrayList<>()).add(count);
                    }
                    return null;
                });
        }

        @Override
        String probe(int round, String key) {
            return key + " " + (round + 1) * ROUND;
        }

        @Override
        void feedAndCompare(int round) throws Exception {
            long start = (round + 1) * ROUND;
            Map<String, Map<Long, Integer>> windows = new TreeMap<>();
            fired.clear();
            for (int n = 0; n < EVENTS; n++) {
                String key = "k" + n % KEYS;
                long time = start + 437L * n;
                feed(key + " " + time);
                windows.computeIfAbsent(key, unused -> new TreeMap<>()).merge(time / MINUTE, 1, Integer::sum);
            }
            until("events behind the shuffle topic", (round + 1) * EVENTS, shuffled::get);
            same("windows that closed early", Map.of(), fired);
            feed("end " + (start + 100 * MINUTE));
            Map<String, List<Integer>> expected = new TreeMap<>();
            windows.forEach((key, counts) -> expected.put(key, counts.values().stream().sorted().toList()));
            until("counts of the windows", expected, () -> {
                Map<String, List<Integer>> found = new TreeMap<>();
                fired.forEach((key, counts) -> found.put(key, counts.stream().sorted().toList()));
                return found;
            });
        }
    }
}
