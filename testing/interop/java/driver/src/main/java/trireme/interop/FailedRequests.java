package trireme.interop;

import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** A group loses its majority during a consumer's first offset query, and during its first send-back. */
final class FailedRequests implements RPCHook {
    private static final int QUERY_CONSUMER_OFFSET = 14;
    private static final int CONSUMER_SEND_MSG_BACK = 36;
    /** Longer than the client waits for either response. */
    private static final long OUTAGE_MAX_MS = 6_000;

    private final World world;
    private final Report report;
    /** By request code; complete once the request has its response, or has timed out. */
    private final Map<Integer, CompletableFuture<Object>> outcomes = new ConcurrentHashMap<>();

    private FailedRequests(World world, Report report) {
        this.world = world;
        this.report = report;
    }

    static void into(Map<String, Scenario> all) {
        all.put("failed-requests", (world, report) -> new FailedRequests(world, report).run());
    }

    private void run() throws Exception {
        String topic = world.topic("t", 1);
        Set<String> sent = world.send(world.producer(), topic, "*", 20);
        Ledger ledger = world.ledger();
        // By default a consumer that finds no offset begins at the end of the queue.
        var consumer = world.dressed(new DefaultMQPushConsumer(world.name("g"), this, new AllocateMessageQueueAveragely()));
        consumer.subscribe(topic, "*");
        AtomicBoolean hasFailed = new AtomicBoolean();
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            if (!hasFailed.getAndSet(true)) {
                return ConsumeConcurrentlyStatus.RECONSUME_LATER;
            }
            messages.forEach(message -> ledger.take(message, "consumer"));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        world.later(consumer::shutdown);
        consumer.start();
        World.within(3 * World.TIMEOUT_MS, () -> ledger.holdsAll(sent));
        ledger.expectExactly(sent, report, "the consumer");
        report.equal(2, outcomes.size(), "kinds of requests that met an outage");
        outcomes.forEach((code, outcome) -> {
            report.expect(!outcome.join().equals(0), "request " + code + " fails once");
            report.saw("request " + code, outcome.join());
        });
        report.saw("arrived", ledger.size());
    }

    @Override
    public void doBeforeRequest(String address, RemotingCommand request) {
        request.makeCustomHeaderToNet();
        boolean isChosen = request.getCode() == CONSUMER_SEND_MSG_BACK
            || request.getCode() == QUERY_CONSUMER_OFFSET && request.getExtFields().containsValue(world.name("t"));
        CompletableFuture<Object> outcome = new CompletableFuture<>();
        if (isChosen && outcomes.putIfAbsent(request.getCode(), outcome) == null) {
            String leader = ask("leader");
            List<String> followers = Stream.of("n0", "n1", "n2").filter(name -> !name.equals(leader)).toList();
            followers.forEach(name -> ask("pause " + name));
            outcome.completeOnTimeout("no response", OUTAGE_MAX_MS, TimeUnit.MILLISECONDS)
                .thenRun(() -> followers.forEach(name -> ask("resume " + name)));
        }
    }

    @Override
    public void doAfterResponse(String address, RemotingCommand request, RemotingCommand response) {
        CompletableFuture<Object> outcome = outcomes.get(request.getCode());
        if (outcome != null && response != null) {
            outcome.complete(response.getCode());
        }
    }

    private String ask(String what) {
        try {
            return world.ask(what);
        } catch (Exception error) {
            report.died(error);
            throw new IllegalStateException(error);
        }
    }
}
