import java.util.List;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.consumer.rebalance.*;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** The application with RocketMQ's remoting client, 4.9 or 5.x. */
public class RemotingApplication extends Application implements TransactionListener {
    private final AclClientRPCHook signer = new AclClientRPCHook(new SessionCredentials(USER, PASSWORD));
    private TransactionMQProducer producer;

    public static void main(String[] arguments) throws Exception {
        new RemotingApplication().run(arguments);
    }

    AutoCloseable produce(String group, String[] topics) throws Exception {
        producer = new TransactionMQProducer(group, signer);
        producer.setTransactionListener(this);
        producer.setVipChannelEnabled(Boolean.getBoolean("vip"));
        producer.start();
        // The first TLS connection of a JVM can take longer than a send may.
        try {
            producer.fetchPublishMessageQueues(topics[0]);
        } catch (MQClientException timeout) {
            // A new JVM would have to load the classes again.
            timeout.printStackTrace();
            producer.fetchPublishMessageQueues(topics[0]);
        }
        return producer::shutdown;
    }

    void send(Order order) throws Exception {
        var message = new Message(order.topic(), order.tag(), order.body().getBytes());
        if (order.topic().endsWith("delayed")) message.setDelayTimeLevel(2);
        var result = order.topic().endsWith("ordered") ? producer.send(message, new SelectMessageQueueByHash(), order.key())
            : order.topic().endsWith("transactional") ? producer.sendMessageInTransaction(message, null)
            : producer.send(message);
        if (result.getSendStatus() != SendStatus.SEND_OK) throw new IllegalStateException(result.toString());
    }

    AutoCloseable consume(String group, String[] topics) throws Exception {
        // As docs/operate/brokers.md advises for topics that get more queues.
        var strategy = group.endsWith("ordered") ? new AllocateMessageQueueAveragely() : new AllocateMessageQueueConsistentHash();
        var consumer = new DefaultMQPushConsumer(group, signer, strategy);
        for (var topic : topics) consumer.subscribe(topic, FILTER);
        if (group.endsWith("ordered")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
                handle(messages) ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) ->
                handle(messages) ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER);
        }
        try {
            consumer.start();
        } catch (IllegalStateException timeout) {
            // On a busy machine, loading the classes takes longer than a request may. They are loaded now.
            timeout.printStackTrace();
            consumer.shutdown();
            return consume(group, topics);
        }
        return consumer::shutdown;
    }

    private boolean handle(List<MessageExt> messages) {
        return messages.stream().allMatch(message ->
            handle(order(message), message.getReconsumeTimes() == 0, message.getBrokerName() + "/" + message.getQueueId()));
    }

    public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
        return order(message).fate().equals("check") ? LocalTransactionState.UNKNOW : outcome(message);
    }

    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return outcome(message);
    }

    private static LocalTransactionState outcome(Message message) {
        return order(message).fate().equals("rollback") ? LocalTransactionState.ROLLBACK_MESSAGE : LocalTransactionState.COMMIT_MESSAGE;
    }

    private static Order order(Message message) {
        return Order.of(new String(message.getBody()));
    }
}
