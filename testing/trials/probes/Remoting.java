// The probe for RocketMQ's remoting client, 4.9 or 5.x. `measure-failover` says what a probe does.
import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

public class Remoting implements TransactionListener {
    public static void main(String[] topics) throws Exception {
        Sends.exitIfMainFails();
        for (var topic : topics) {
            consume(topic);
            var producer = new TransactionMQProducer(topic + "-writers");
            producer.setTransactionListener(new Remoting());
            producer.start();
            Sends.repeat(topic, body -> {
                var message = new Message(topic, body.getBytes(UTF_8));
                var result = topic.endsWith("ordered") ? producer.send(message, new SelectMessageQueueByHash(), "key")
                    : topic.endsWith("transactional") ? producer.sendMessageInTransaction(message, null)
                    : producer.send(message);
                if (result.getSendStatus() != SendStatus.SEND_OK) throw new IllegalStateException(result.toString());
            });
        }
    }

    static void consume(String topic) throws Exception {
        var consumer = new DefaultMQPushConsumer(topic + "-readers");
        consumer.subscribe(topic, "*");
        if (topic.endsWith("ordered")) {
            consumer.registerMessageListener(
                (MessageListenerOrderly) (messages, context) -> print(messages, ConsumeOrderlyStatus.SUCCESS));
        } else {
            consumer.registerMessageListener(
                (MessageListenerConcurrently) (messages, context) -> print(messages, ConsumeConcurrentlyStatus.CONSUME_SUCCESS));
        }
        try {
            consumer.start();
        } catch (IllegalStateException timeout) {
            // On a busy machine, loading the classes takes longer than a request may. They are loaded now.
            System.out.println(timeout);
            consumer.shutdown();
            consume(topic);
        }
    }

    static <S> S print(List<MessageExt> messages, S success) {
        messages.forEach(message -> System.out.println("got " + new String(message.getBody(), UTF_8)));
        return success;
    }

    public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
        return LocalTransactionState.COMMIT_MESSAGE;
    }

    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return LocalTransactionState.COMMIT_MESSAGE;
    }
}
