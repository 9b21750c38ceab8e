package trireme.interop;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * RocketMQ's brokers are replaced by ours with "mqbroker import", while clients keep running. Options: --replicas (yes: the
 * cluster fails over first), --crashes (yes: later instead, and n0 then leads again),
 * --pair (yes: no failover, and what waits lies in older files of the log), --timers (yes: it has timer messages and POP).
 */
final class MoveScenarios {
    private static final long WITHIN_MS = 120_000;
    private static final int EACH = 5;
    private static final int PARKED = 40;
    private static final int LONG_LEVEL = 6;
    private static final int FILLER_MIB = 18;

    private final World world;
    private final Report report;
    private final DefaultMQProducer producer;
    private final AtomicBoolean moved = new AtomicBoolean();
    /** Delayed, timed, transactional and retried messages, which one consumer gets. */
    private final String kinds;
    private final Ledger ledger;
    private final Set<String> expected = new LinkedHashSet<>();
    private final Map<String, Long> due = new ConcurrentHashMap<>();

    private MoveScenarios(World world, Report report) throws Exception {
        this.world = world;
        this.report = report;
        producer = world.producer();
        kinds = world.topic("kinds", 2);
        ledger = world.ledger();
    }

    static void into(Map<String, Scenario> all) {
        all.put("move-in", (world, report) -> new MoveScenarios(world, report).run());
        all.put("move-back", MoveScenarios::back);
    }

    private void run() throws Exception {
        boolean hasReplicas = world.option("replicas").equals("yes");
        boolean isPair = world.option("pair").equals("yes");
        String parked = world.topic("parked", 2);
        Traffic traffic = new Traffic(world, false, 50);
        SendResult oldest = producer.send(World.message(parked, "*", "oldest", 100));
        boolean crashes = world.option("crashes").equals("yes");
        if (crashes) {
            untilPreferredLeader(traffic);
        } else if (hasReplicas && !isPair) {
            world.ask("import wait-in-sync");
            String leader = world.ask("leader");
            world.ask("kill " + leader);
            World.until("RocketMQ's failover", WITHIN_MS, () -> !world.ask("leader").equals(leader));
            traffic.untilFlowing(WITHIN_MS);
            world.ask("start " + leader);
            world.ask("import wait-in-sync");
        }
        PopsAcrossMove pops = world.option("timers").equals("yes") ? new PopsAcrossMove(world, report, producer, moved) : null;
        consumeKinds();
        TransactionMQProducer transactions = transactions();
        sendKinds(transactions, "early", 1, 1_500);
        World.until("the early messages", WITHIN_MS, () -> ledger.holdsAll(expected));
        if (crashes) {
            world.ask("import wait-in-sync");
            world.ask("import crash");
            World.until("RocketMQ's failover", WITHIN_MS, () -> !world.ask("leader").equals("n0"));
            traffic.untilFlowing(WITHIN_MS);
            sendKinds(transactions, "between", 1, 1_500);
            World.until("the messages of the other leader", WITHIN_MS, () -> ledger.holdsAll(expected));
            world.ask("start n0");
            untilPreferredLeader(traffic);
        }
        Set<String> unread = park(parked);
        String user = world.signed() == null || isPair ? null : createUser(parked);

        if (!isPair) {
            world.ask("import pre-copy");
        }
        if (pops != null) {
            pops.untilRetried();
            pops.beforeMove();
        }
        sendKinds(transactions, "late", LONG_LEVEL, 30_000);
        if (isPair) {
            String filler = world.topic("filler", 1);
            for (int i = 0; i < FILLER_MIB; i++) {
                producer.send(World.message(filler, "*", "filler" + i, 1 << 20));
            }
        }
        long movingAt = System.currentTimeMillis();
        report.saw("move", world.ask("import move"));
        moved.set(true);
        long movedAt = System.currentTimeMillis();
        traffic.untilFlowing(WITHIN_MS);

        checkKinds(movingAt, movedAt);
        checkParked(parked, unread);
        if (pops != null) {
            pops.check();
        }
        report.equal("oldest", Bodies.idOf(world.admin().viewMessage(parked, oldest.getOffsetMsgId()).getBody()), "by its old id");
        report.equal(1, world.admin().queryMessage(parked, "oldest", 8, 0, Long.MAX_VALUE).getMessageList().size(), "by its key");
        if (user != null) {
            UserScenarios.may(world, report, user, parked, kinds, "a user of RocketMQ");
        }
        if (hasReplicas) {
            // The replicas that began empty serve everything without the imported one.
            world.ask("import lose-founder");
            traffic.untilFlowing(WITHIN_MS);
        }
        traffic.settle(report, WITHIN_MS);
    }

    private void untilPreferredLeader(Traffic traffic) throws Exception {
        World.until("n0 to lead", WITHIN_MS, () -> world.ask("leader").equals("n0"));
        traffic.untilFlowing(WITHIN_MS);
        world.ask("import wait-in-sync");
    }

    /** RocketMQ runs on its old stores again: it has what it had, and accepts messages. */
    private static void back(World world, Report report) throws Exception {
        String parked = world.prefix + "-move-in-parked";
        DefaultMQProducer producer = world.producer();
        World.retrying(() -> producer.send(World.message(parked, "*", "back", 100)));
        Ledger old = world.ledger();
        world.drain(world.puller("g"), parked, 2 * PARKED + 2, old);
        report.equal(2 * PARKED + 2, old.distinct(), "messages in RocketMQ's store");
    }

    /** Messages named "late-retry" fail until the move is over. */
    private void consumeKinds() throws Exception {
        world.metBefore("g-kinds", kinds, report);
        DefaultMQPushConsumer consumer = world.consumer("g-kinds", kinds, "*");
        consumer.setMaxReconsumeTimes(1_000);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            MessageExt message = messages.get(0);
            String id = String.valueOf(Bodies.idOf(message.getBody()));
            if (id.contains("retry") && (message.getReconsumeTimes() == 0 || (id.startsWith("late") && !moved.get()))) {
                context.setDelayLevelWhenNextConsume(id.startsWith("late") ? LONG_LEVEL : 1);
                return ConsumeConcurrentlyStatus.RECONSUME_LATER;
            }
            ledger.take(message, "one");
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }

    /** Transactions named "open" stay so until the move is over. */
    private TransactionMQProducer transactions() throws Exception {
        TransactionMQProducer transactions = world.dressed(new TransactionMQProducer(world.name("pg"), world.signed()));
        transactions.setTransactionListener(new TransactionListener() {
            @Override
            public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
                return decision(message);
            }

            @Override
            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                return decision(message);
            }
        });
        transactions.setSendMsgTimeout(10_000);
        world.later(transactions::shutdown);
        transactions.start();
        return transactions;
    }

    private LocalTransactionState decision(Message message) {
        String id = String.valueOf(Bodies.idOf(message.getBody()));
        if (id.startsWith("late-open") && !moved.get()) {
            return LocalTransactionState.UNKNOW;
        }
        return id.contains("commit") ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
    }

    private void sendKinds(TransactionMQProducer transactions, String when, int level, long timerMs) throws Exception {
        for (int i = 0; i < EACH; i++) {
            for (String kind : List.of("commit", "rollback", "open-commit", "open-rollback")) {
                String id = when + "-" + kind + i;
                transactions.sendMessageInTransaction(World.message(kinds, "*", id, 200), null);
                if (kind.endsWith("commit")) {
                    expected.add(id);
                }
            }
            send(World.message(kinds, "*", when + "-retry" + i, 100), 0);
            send(LaterScenarios.delayed(kinds, when + "-delayed" + i, level), LaterScenarios.levels(world)[level - 1]);
            if (world.option("timers").equals("yes")) {
                Message timed = World.message(kinds, "*", when + "-timed" + i, 100);
                timed.getProperties().put("TIMER_DELAY_MS", Long.toString(timerMs));
                // RocketMQ delivers by the second.
                send(timed, timerMs - 1_000);
            }
        }
    }

    private void send(Message message, long delayMs) throws Exception {
        String id = Bodies.idOf(message.getBody());
        due.put(id, System.currentTimeMillis() + delayMs);
        producer.send(message);
        expected.add(id);
    }

    private void checkKinds(long movingAt, long movedAt) throws Exception {
        World.within(WITHIN_MS, () -> ledger.holdsAll(expected));
        ledger.expectExactly(expected, report, "every kind");
        Ledger stored = world.ledger();
        world.drain(world.puller("g-stored"), kinds, expected.size(), stored);
        Set<String> once = new LinkedHashSet<>();
        for (Ledger.Seen seen : stored.all()) {
            String id = String.valueOf(seen.id());
            // RocketMQ itself commits a transaction twice if it checks back before it has recorded the first commit.
            boolean isOfRocketMq = seen.storedAt() < movingAt;
            report.expect(once.add(id) || isOfRocketMq || id.startsWith("late"), id + " had been delivered, and was delivered again");
            report.expect(seen.storedAt() >= due.getOrDefault(id, 0L) - 300, id + " came too early");
        }
        report.saw("kinds-after-the-move", ledger.all().stream().filter(seen -> seen.seenAt() >= movedAt).count());
    }

    /** A group consumes half of a topic and stops. Returns the other half. */
    private Set<String> park(String topic) throws Exception {
        Set<String> read = world.send(producer, topic, "*", PARKED, "read");
        Ledger first = world.ledger();
        DefaultMQPushConsumer consumer = world.consuming("g-parked", topic, "*", first);
        World.until("the first half", WITHIN_MS, () -> first.holdsAll(read));
        World.until("its offsets", WITHIN_MS, () -> ConsumeScenarios.consumed(world, world.name("g-parked"), topic) == PARKED + 1);
        consumer.shutdown();
        return world.send(producer, topic, "*", PARKED, "unread");
    }

    private void checkParked(String topic, Set<String> unread) throws Exception {
        Ledger rest = world.ledger();
        DefaultMQPushConsumer consumer = world.consuming("g-parked", topic, "*", rest);
        World.within(WITHIN_MS, () -> rest.holdsAll(unread));
        rest.expectExactly(unread, report, "a group that was stopped during the move");
        consumer.shutdown();
    }

    private String createUser(String topic) throws Exception {
        MqAdmin admin = new MqAdmin(world, report);
        String user = world.name("bob");
        admin.says(List.of("createUser", "-b", admin.brokerAddr, "-u", user, "-p", UserScenarios.PASSWORD), "success");
        admin.says(List.of("createAcl", "-b", admin.brokerAddr, "-s", "User:" + user, "-r", "Topic:" + topic, "-a", "Pub", "-d", "Allow"),
            "success");
        return user;
    }
}
