// The probe for RocketMQ's gRPC client for Java. `measure-failover` says what a probe does.
import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;

public class Grpc {
    public static void main(String[] topics) throws Exception {
        Sends.exitIfMainFails();
        var topic = topics[0];
        var config = ClientConfiguration.newBuilder().setEndpoints(System.getenv("ENDPOINTS")).build();
        var provider = ClientServiceProvider.loadService();
        provider.newPushConsumerBuilder()
            .setClientConfiguration(config)
            .setConsumerGroup(topic + "-readers")
            .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
            .setMessageListener(message -> {
                System.out.println("got " + UTF_8.decode(message.getBody()));
                return ConsumeResult.SUCCESS;
            })
            .build();
        var producer = provider.newProducerBuilder().setClientConfiguration(config).setTopics(topic).build();
        Sends.repeat(topic, body -> producer.send(provider.newMessageBuilder().setTopic(topic).setBody(body.getBytes(UTF_8)).build()));
    }
}
