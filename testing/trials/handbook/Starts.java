import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;

/** Starts twelve consumers, each of which picks one of the name servers in NAMESRV_ADDR. Fails if a start throws. */
public class Starts {
    public static void main(String[] arguments) throws Exception {
        for (var number = 0; number < 12; number++) {
            var consumer = new DefaultMQPushConsumer("starts");
            consumer.setMqClientApiTimeout(20_000);
            consumer.subscribe("orders", "*");
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) ->
                ConsumeConcurrentlyStatus.CONSUME_SUCCESS);
            try {
                consumer.start();
            } catch (Exception error) {
                error.printStackTrace();
                System.exit(1);
            }
            consumer.shutdown();
        }
        System.exit(0);
    }
}
