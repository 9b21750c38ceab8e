import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.stream.Collectors.toMap;

import java.util.Arrays;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** The application with RocketMQ's gRPC client for Java. */
public class GrpcApplication extends Application {
    private final ClientServiceProvider provider = ClientServiceProvider.loadService();
    private final ClientConfiguration config = ClientConfiguration.newBuilder()
        .setEndpoints(System.getenv("ENDPOINTS"))
        .setCredentialProvider(new StaticSessionCredentialsProvider(USER, PASSWORD))
        .build();
    private Producer producer;

    public static void main(String[] arguments) throws Exception {
        new GrpcApplication().run(arguments);
    }

    AutoCloseable produce(String group, String[] topics) throws Exception {
        producer = provider.newProducerBuilder()
            .setClientConfiguration(config)
            .setTopics(topics)
            .setTransactionChecker(message ->
                order(message).fate().equals("rollback") ? TransactionResolution.ROLLBACK : TransactionResolution.COMMIT)
            .build();
        return producer;
    }

    void send(Order order) throws Exception {
        var message = provider.newMessageBuilder().setTopic(order.topic()).setTag(order.tag()).setBody(order.body().getBytes(UTF_8));
        if (order.topic().endsWith("ordered")) message.setMessageGroup(order.key());
        if (order.topic().endsWith("delayed")) message.setDeliveryTimestamp(System.currentTimeMillis() + 5_000);
        if (!order.topic().endsWith("transactional")) {
            producer.send(message.build());
            return;
        }
        var transaction = producer.beginTransaction();
        producer.send(message.build(), transaction);
        try {
            if (order.fate().equals("rollback")) transaction.rollback();
            else if (!order.fate().equals("check")) transaction.commit();
        } catch (ClientException error) {
            // The half message is acknowledged, so the broker has to check back.
            error.printStackTrace();
        }
    }

    AutoCloseable consume(String group, String[] topics) throws Exception {
        return provider.newPushConsumerBuilder()
            .setClientConfiguration(config)
            .setConsumerGroup(group)
            .setSubscriptionExpressions(Arrays.stream(topics).collect(toMap(topic -> topic, topic -> new FilterExpression(FILTER))))
            .setMessageListener(message ->
                handle(order(message), message.getDeliveryAttempt() <= 1, "") ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE)
            .build();
    }

    private static Order order(MessageView message) {
        return Order.of(UTF_8.decode(message.getBody()).toString());
    }
}
