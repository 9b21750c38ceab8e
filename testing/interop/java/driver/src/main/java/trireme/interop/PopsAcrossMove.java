package trireme.interop;

import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Two groups pop from RocketMQ, and fail at the messages named "held" until the move is over. One has stopped, so its messages wait
 * in its retry topic. The other keeps running, so its messages are invisible when RocketMQ stops.
 */
final class PopsAcrossMove {
    private static final long WITHIN_MS = 120_000;
    private static final int EACH = 6;

    private final World world;
    private final Report report;
    private final DefaultMQProducer producer;
    private final AtomicBoolean moved;
    private final String topic;
    private final Set<String> held = new HashSet<>();
    private final Set<String> all = new HashSet<>();
    private final Ledger failed;
    private final Ledger running;

    PopsAcrossMove(World world, Report report, DefaultMQProducer producer, AtomicBoolean moved) throws Exception {
        this.world = world;
        this.report = report;
        this.producer = producer;
        this.moved = moved;
        topic = world.topic("popped", 2);
        failed = world.ledger();
        running = world.ledger();
        MqAdmin admin = new MqAdmin(world, report);
        // RocketMQ's followers copy the mode only now and then, and one of them may lead before that.
        for (String replica : world.admin().examineTopicRouteInfo(topic).getBrokerDatas().get(0).getBrokerAddrs().values()) {
            for (String group : List.of("g-stopped", "g-running")) {
                World.until("the topic at " + replica, WITHIN_MS, () ->
                    admin.attempt("setConsumeMode", "-b", replica, "-t", topic, "-g", world.name(group), "-m", "POP").contains("success"));
            }
        }
        send("early");
        Ledger seen = world.ledger();
        DefaultMQPushConsumer stopping = popping("g-stopped", seen, seen, 0);
        World.until("the first pops", WITHIN_MS, () -> seen.holdsAll(all));
        stopping.shutdown();
        popping("g-running", running, failed, 1);
    }

    /** Waits until RocketMQ has filled the retry topic of the stopped group. */
    void untilRetried() throws Exception {
        String retries = "%RETRY%" + world.name("g-stopped") + "_" + topic;
        World.until("RocketMQ's retry topic", WITHIN_MS, () -> {
            try {
                return world.admin().examineTopicStats(retries).getOffsetTable().values().stream()
                    .anyMatch(queue -> queue.getMaxOffset() >= EACH);
            } catch (MQClientException noRouteYet) {
                return false;
            }
        });
    }

    void beforeMove() throws Exception {
        send("late");
        World.until("the last pops", WITHIN_MS, () -> failed.holdsAll(held));
    }

    void check() throws Exception {
        Ledger resumed = world.ledger();
        popping("g-stopped", resumed, resumed, 0);
        World.within(WITHIN_MS, () -> resumed.holdsAll(held) && running.holdsAll(all));
        report.expect(resumed.holdsAll(held), "a group that pops lacks what waited in its retry topic");
        running.expectExactly(all, report, "a group that pops across the move");
        report.saw("acknowledged-pops-repeated", running.repeats()
            + resumed.all().stream().filter(seen -> String.valueOf(seen.id()).startsWith("early-done")).count());
    }

    private void send(String when) throws Exception {
        held.addAll(world.send(producer, topic, "*", EACH, when + "-held"));
        all.addAll(world.send(producer, topic, "*", EACH, when + "-done"));
        all.addAll(held);
    }

    /** After a failure, level 0 hides a message for 10 s, and level 1 for 30 s. */
    private DefaultMQPushConsumer popping(String group, Ledger consumed, Ledger refused, int level) throws Exception {
        DefaultMQPushConsumer consumer = world.consumer(group, topic, "*");
        // The driver is also compiled against RocketMQ 4, which has no POP.
        DefaultMQPushConsumer.class.getMethod("setClientRebalance", boolean.class).invoke(consumer, false);
        consumer.setMaxReconsumeTimes(1_000);
        consumer.setAwaitTerminationMillisWhenShutdown(10_000);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            MessageExt message = messages.get(0);
            boolean fails = !moved.get() && String.valueOf(Bodies.idOf(message.getBody())).contains("held");
            report.expect(message.getProperty("POP_CK") != null, group + " pulls, and does not pop");
            (fails ? refused : consumed).take(message, group);
            context.setDelayLevelWhenNextConsume(level);
            return fails ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        return consumer;
    }
}
