// Prints the messages of the topic Greetings until it is interrupted.
import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;

public class Consume {
    public static void main(String[] args) throws Exception {
        var endpoints = System.getenv().getOrDefault("ENDPOINTS", "127.0.0.1:8081;127.0.0.1:8082;127.0.0.1:8083");
        ClientServiceProvider.loadService().newPushConsumerBuilder()
            .setClientConfiguration(ClientConfiguration.newBuilder().setEndpoints(endpoints).build())
            .setConsumerGroup("java-grpc-readers")
            .setSubscriptionExpressions(Map.of("Greetings", FilterExpression.SUB_ALL))
            .setMessageListener(message -> {
                System.out.println(UTF_8.decode(message.getBody()));
                return ConsumeResult.SUCCESS;
            })
            .build();
    }
}
