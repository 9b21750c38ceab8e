package trireme.interop;

import java.io.File;
import java.io.InputStream;
import java.net.URL;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;

/**
 * The same state on every cluster, and what RocketMQ's mqadmin and ours say about it. The runner compares the output about
 * RocketMQ's servers and ours; what differs from run to run (times, ids, ports, rates) is replaced by words here.
 */
final class ToolScenarios {
    private static final Pattern MAP = Pattern.compile("\\{([^{}]*=[^{}]*)}");
    private static final int QUEUES = 4;
    private static final int MESSAGES = 12;
    /** Runtime figures of which both brokers must have the same, after the same was done with them. */
    private static final Set<String> COUNTED = Set.of("brokerActive", "msgPutTotalYesterdayMorning", "msgPutTotalTodayMorning",
        "msgGetTotalYesterdayMorning", "msgGetTotalTodayMorning", "putMessageFailedTimes", "dispatchBehindBytes",
        "startAcceptSendRequestTimeStamp", "commitLogMinOffset");

    private ToolScenarios() {
    }

    static void into(Map<String, Scenario> all) {
        all.put("tools-say", ToolScenarios::say);
    }

    private static void say(World world, Report report) throws Exception {
        MqAdmin admin = new MqAdmin(world, report);
        String topic = world.name("t");
        String group = world.name("g");
        admin.says(List.of("updateTopic", "-c", admin.cluster, "-t", topic, "-r", "" + QUEUES, "-w", "" + QUEUES), "success");
        admin.saysSoon(List.of("topicRoute", "-t", topic), "\"readQueueNums\":" + QUEUES);
        DefaultMQPushConsumer consumer = world.consumer("g", topic, "*");
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setPersistConsumerOffsetInterval(500);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> ConsumeConcurrentlyStatus.CONSUME_SUCCESS);
        consumer.start();
        DefaultMQProducer producer = world.producer();
        SendResult last = null;
        for (int i = 0; i < MESSAGES; i++) {
            Message message = new Message(topic, "TagA", "key" + i, ("body " + i).getBytes(StandardCharsets.UTF_8));
            last = producer.send(message, new MessageQueue(topic, admin.brokerName, i % QUEUES));
        }
        String done = "Consume Diff Total: 0";
        World.within(World.TIMEOUT_MS, () -> {
            String said = admin.attempt("consumerProgress", "-g", group);
            long consumed = said.lines().filter(line -> line.startsWith(topic + " "))
                .mapToLong(line -> Long.parseLong(line.trim().split("\\s+")[4])).sum();
            return consumed == MESSAGES && said.contains(done);
        });

        // Its listener never returns, so that all messages stay in processing.
        CountDownLatch end = new CountDownLatch(1);
        world.later(end::countDown);
        DefaultMQPushConsumer stuck = world.consumer("stuck", topic, "*");
        stuck.setPersistConsumerOffsetInterval(500);
        stuck.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            try {
                end.await();
            } catch (InterruptedException stopped) {
                Thread.currentThread().interrupt();
            }
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        stuck.start();
        admin.saysSoon(List.of("consumerProgress", "-g", world.name("stuck")), "Consume Inflight Total: " + MESSAGES);
        Path directory = Path.of(world.option("said"));
        Files.createDirectories(directory);
        // The page is the same over TLS, and RocketMQ has it plain only.
        if (!Boolean.getBoolean("tls.enable")) {
            URL page = new URL("http://127.0.0.1:" + world.ask("metrics-port") + "/metrics");
            // RocketMQ counts a queue from the first offset that its consumer has committed.
            World.within(World.TIMEOUT_MS, () -> lag(save(page, directory.resolveSibling("metrics.txt")), "stuck") == MESSAGES);
        }

        String id = last.getMsgId();
        String offsetId = last.getOffsetMsgId();
        // This shows the log's length. The trace below holds a duration as text, so its length varies.
        askBothTools(world, admin, topic, List.of("haStatus", "-b", admin.brokerAddr), directory);
        List<List<String>> commands = List.of(
            List.of("clusterList"),
            List.of("topicList"),
            List.of("topicRoute", "-t", topic),
            List.of("topicRoute", "-t", topic, "-l"),
            List.of("topicStatus", "-t", topic),
            List.of("topicClusterList", "-t", topic),
            List.of("consumerProgress", "-g", group),
            List.of("consumerProgress", "-g", world.name("stuck")),
            List.of("brokerStatus", "-b", admin.brokerAddr),
            List.of("consumerConnection", "-g", group),
            List.of("producerConnection", "-g", producer.getProducerGroup(), "-t", topic),
            List.of("getConsumerConfig", "-g", group),
            List.of("queryMsgByKey", "-t", topic, "-k", "key1"),
            List.of("queryMsgById", "-t", topic, "-i", offsetId),
            List.of("queryMsgByUniqueKey", "-t", topic, "-i", id),
            List.of("queryMsgByOffset", "-t", topic, "-b", admin.brokerName, "-i", "1", "-o", "0"),
            List.of("queryCq", "-t", topic, "-q", "0", "-i", "0", "-c", "2"),
            List.of("printMsgByQueue", "-t", topic, "-a", admin.brokerName, "-i", "2", "-p", "true", "-d", "true"),
            List.of("brokerConsumeStats", "-b", admin.brokerAddr),
            List.of("consumerProgress"),
            List.of("printMsg", "-t", topic),
            List.of("producer", "-b", admin.brokerAddr),
            List.of("queryMsgTraceById", "-i", traced(admin, topic)),
            List.of("updateTopicPerm", "-b", admin.brokerAddr, "-t", topic, "-p", "6"));
        for (List<String> command : commands) {
            askBothTools(world, admin, topic, command, directory);
        }
    }

    private static void askBothTools(World world, MqAdmin admin, String topic, List<String> command, Path directory) throws Exception {
        String name = String.join(" ", command).replaceAll("\\b[0-9A-F]{32,}\\b", "ID")
            .replace(admin.brokerAddr, "ADDRESS");
        boolean isOfFigures = command.get(0).equals("brokerStatus");
        String theirs = admin.attempt(command.toArray(new String[0]));
        Files.writeString(directory.resolve(name + ".theirs"), isOfFigures ? figures(theirs) : plain(theirs, topic));
        String ours = ours(world, command);
        Files.writeString(directory.resolve(name + ".ours"), isOfFigures ? figures(ours) : plain(ours, topic));
    }

    private static String save(URL page, Path file) throws Exception {
        try (InputStream figures = page.openStream()) {
            Files.write(file, figures.readAllBytes());
        }
        return Files.readString(file);
    }

    private static long lag(String page, String group) {
        return page.lines().filter(line -> line.startsWith("rocketmq_consumer_lag_messages{") && line.contains("-" + group + "\""))
            .mapToLong(line -> (long) Double.parseDouble(line.substring(line.indexOf('}') + 1).trim().split(" ")[0])).sum();
    }

    /** The names of all runtime figures, and the values of those that are counted. */
    private static String figures(String said) {
        return said.lines().filter(line -> line.contains(" : ") || line.contains(": ")).map(line -> {
            String name = line.substring(0, line.indexOf(':')).strip();
            return COUNTED.contains(name) ? name + " " + line.substring(line.indexOf(':') + 1).strip() : name;
        }).filter(ToolScenarios::isShared).sorted().reduce("", (all, line) -> all + line + "\n");
    }

    /** Whether a figure is not named after a directory, none of RocketMQ's threads, and none of RocketMQ 4, which ours has too. */
    private static boolean isShared(String name) {
        return !name.startsWith("commitLogDiskRatio_") && !name.startsWith("scheduleMessageOffset_")
            && !name.equals("getTransferedTps") && !name.equals("remainHowManyDataToCommit");
    }

    /** A message with a trace, that of its consumption too. */
    private static String traced(MqAdmin admin, String topic) throws Exception {
        List<String> send = List.of("sendMessage", "-t", topic, "-b", admin.brokerName, "-i", "3", "-p", "traced", "-m", "true");
        String said = admin.says(send, "SEND_OK");
        String id = said.substring(said.indexOf("SEND_OK") + "SEND_OK".length()).strip();
        admin.saysSoon(List.of("queryMsgTraceById", "-i", id), "Pub");
        return id;
    }

    private static String ours(World world, List<String> command) throws Exception {
        List<String> words = new ArrayList<>(List.of(world.option("mqadmin")));
        words.addAll(command);
        words.addAll(List.of("-n", world.namesrv));
        File said = File.createTempFile("mqadmin", ".txt");
        try {
            Process process = new ProcessBuilder(words).redirectErrorStream(true).redirectOutput(said).start();
            if (!process.waitFor(World.TIMEOUT_MS, TimeUnit.MILLISECONDS)) {
                process.destroyForcibly();
            }
            return Files.readString(said.toPath());
        } finally {
            Files.delete(said.toPath());
        }
    }

    /** Lines in order, with a word for everything that no two runs share. */
    private static String plain(String said, String topic) {
        String plain = said
            .replaceAll("\\d{4}-\\d\\d-\\d\\d \\d\\d:\\d\\d:\\d\\d(,\\d{3})?", "TIME")
            .replaceAll("\\b1[0-9]{12}\\b", "MILLIS")
            .replaceAll("\\b[0-9A-F]{32,}\\b", "ID")
            .replaceAll("127\\.0\\.0\\.1:\\d+", "ADDRESS")
            .replaceAll("V\\d_\\d_\\d|Trireme_RMQ[0-9.]+_[0-9.]+", "VERSION")
            .replaceAll("\\d+\\.\\d+", "NUMBER")
            .replaceAll("\\b\\d+ms\\b", "MILLIS")
            // Where a message lies depends on what else a log holds: that of a group has more.
            .replaceAll("(commitLogOffset=|CommitLog Offset:\\s*|physicOffset=)\\d+", "$1POSITION")
            // How far the delivery of timers is behind, in seconds and in messages.
            .replaceAll("\\b\\d+-\\d+\\(", "BEHIND(")
            // The list of all groups prints a rate without decimals.
            .replaceAll("(PUSH +CLUSTERING +)\\d+", "$1NUMBER")
            // One of the tools forgets to end the line.
            .replace("MessageTrack [", "\nMessageTrack [")
            .replaceAll("[ \\t]+", " ");
        // Maps come in the order of a hash table.
        plain = MAP.matcher(plain).replaceAll(map -> {
            String[] members = map.group(1).split(", ");
            Arrays.sort(members);
            return Matcher.quoteReplacement("{" + String.join(", ", members) + "}");
        });
        String[] lines = plain.lines().map(String::strip).filter(line -> counts(line, topic)).sorted().toArray(String[]::new);
        return String.join("\n", lines) + "\n";
    }

    /** Whether a line is about the state that was made, and not about a moment or about RocketMQ's inner life. */
    private static boolean counts(String line, String topic) {
        return !line.isEmpty()
            && !line.startsWith("SLF4J") && !line.startsWith("RocketMQLog")
            // Topics of features that ours does not have.
            && !line.startsWith("rmq_sys_")
            // Whether a consumer has pulled from its retry queue yet.
            && !line.startsWith("%RETRY%")
            // RocketMQ's broker takes a topic for a group that consumes it. Both tools then print an error for that group.
            && !line.contains("[consumerGroup=" + topic + ",") && !line.startsWith("See https://rocketmq.apache.org");
    }
}
