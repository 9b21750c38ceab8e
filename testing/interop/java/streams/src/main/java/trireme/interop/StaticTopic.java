package trireme.interop;

import static trireme.interop.Streams.same;
import static trireme.interop.Streams.until;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

import org.apache.commons.cli.CommandLine;
import org.apache.commons.cli.Options;
import org.apache.commons.cli.PosixParser;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.srvutil.ServerUtil;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;
import org.apache.rocketmq.tools.command.SubCommand;
import org.apache.rocketmq.tools.command.topic.RemappingStaticTopicSubCommand;
import org.apache.rocketmq.tools.command.topic.UpdateStaticTopicSubCommand;

/** A static topic that RocketMQ's mqadmin creates and extends. Each logical queue holds another number of messages. */
@SuppressWarnings("deprecation")
final class StaticTopic {
    private static final String TOPIC = "Static";

    private final DefaultMQAdminExt admin;
    private final DefaultMQProducer producer;
    private final boolean isOurs;
    /** The bodies in each logical queue. */
    private final Map<Integer, List<String>> sent = new HashMap<>();

    StaticTopic(DefaultMQAdminExt admin, DefaultMQProducer producer, boolean isOurs) {
        this.isOurs = isOurs;
        this.admin = admin;
        this.producer = producer;
    }

    void createAndUse() throws Exception {
        use(5);
    }

    void extendAndUse() throws Exception {
        use(7);
    }

    /** Moves all queues to one broker name, if there are several. The refusal leaves the topic as it was. */
    void remapInVain() throws Exception {
        List<String> names = List.copyOf(admin.examineBrokerClusterInfo().getBrokerAddrTable().keySet());
        if (names.size() == 1) {
            return;
        }
        try {
            run(new RemappingStaticTopicSubCommand(), "-t", TOPIC, "-b", names.get(0));
        } catch (Exception refusal) {
            same("the reason in " + refusal.getCause(), true, String.valueOf(refusal.getCause()).contains("remapping"));
            return;
        }
        throw new AssertionError("the queues were remapped");
    }

    private void use(int queues) throws Exception {
        String cluster = admin.examineBrokerClusterInfo().getClusterAddrTable().keySet().iterator().next();
        run(new UpdateStaticTopicSubCommand(), "-t", TOPIC, "-c", cluster, "-qn", String.valueOf(queues));
        DefaultMQPullConsumer consumer = new DefaultMQPullConsumer("reader");
        consumer.start();
        until("logical queues", queues, () -> {
            producer.getDefaultMQProducerImpl().getMqClientFactory().updateTopicRouteInfoFromNameServer(TOPIC);
            return consumer.fetchSubscribeMessageQueues(TOPIC).size();
        });
        for (MessageQueue queue : consumer.fetchSubscribeMessageQueues(TOPIC)) {
            same("broker name", "__syslo__global__", queue.getBrokerName());
            List<String> bodies = sent.computeIfAbsent(queue.getQueueId(), unused -> new ArrayList<>());
            if (!bodies.isEmpty()) {
                same("stored offset of " + queue, (long) queue.getQueueId(), consumer.fetchConsumeOffset(queue, true));
            }
            send(queue, bodies);
            read(consumer, queue, bodies);
        }
        consumer.shutdown();
    }

    private void send(MessageQueue queue, List<String> bodies) throws Exception {
        for (int n = 0; n <= queue.getQueueId(); n++) {
            String body = queue.getQueueId() + "-" + bodies.size();
            Message message = new Message(TOPIC, body.getBytes(StandardCharsets.UTF_8));
            SendResult result = n % 2 == 0 ? producer.send(message, queue) : producer.send(List.of(message), queue);
            same("queue in the result", queue.getQueueId(), result.getMessageQueue().getQueueId());
            same("offset in the result", (long) bodies.size(), result.getQueueOffset());
            bodies.add(body);
        }
    }

    private void read(DefaultMQPullConsumer consumer, MessageQueue queue, List<String> bodies) throws Exception {
        until("max offset of " + queue, (long) bodies.size(), () -> consumer.maxOffset(queue));
        same("min offset of " + queue, 0L, consumer.minOffset(queue));
        List<MessageExt> found = consumer.pull(queue, "*", 0, 32).getMsgFoundList();
        same("messages of " + queue, bodies, found.stream().map(one -> new String(one.getBody(), StandardCharsets.UTF_8)).toList());
        same("queue of a message", queue.getQueueId(), found.get(0).getQueueId());
        if (isOurs) {
            // RocketMQ 5.5.0 answers -1 where the ids of the logical and the physical queue differ.
            same("earliest time of " + queue, found.get(0).getStoreTimestamp(), consumer.earliestMsgStoreTime(queue));
        }
        same("offset by time in " + queue, 0L, consumer.searchOffset(queue, 1));
        consumer.getOffsetStore().updateConsumeOffsetToBroker(queue, queue.getQueueId(), false);
        same("stored offset of " + queue, (long) queue.getQueueId(), consumer.fetchConsumeOffset(queue, true));
    }

    private static void run(SubCommand command, String... words) throws Exception {
        Options options = command.buildCommandlineOptions(ServerUtil.buildCommandlineOptions(new Options()));
        CommandLine line = ServerUtil.parseCmdLine(command.commandName(), words, options, new PosixParser());
        command.execute(line, options, null);
    }
}
