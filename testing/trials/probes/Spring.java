// The probe for RocketMQ's starter for Spring Boot. `measure-failover` says what a probe does.
import org.apache.rocketmq.spring.annotation.*;
import org.apache.rocketmq.spring.core.*;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.SpringBootConfiguration;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Import;
import org.springframework.messaging.Message;
import org.springframework.messaging.support.GenericMessage;

@SpringBootConfiguration
@EnableAutoConfiguration
@Import({Spring.Plain.class, Spring.Ordered.class, Spring.Transactional.class, Spring.Commits.class})
public class Spring {
    static final String PLAIN = "spring-plain", ORDERED = "spring-ordered", TRANSACTIONAL = "spring-transactional";

    public static void main(String[] topics) {
        Sends.exitIfMainFails();
        System.setProperty("rocketmq.name-server", System.getenv("NAMESRV_ADDR"));
        System.setProperty("rocketmq.producer.group", "spring-writers");
        var template = SpringApplication.run(Spring.class).getBean(RocketMQTemplate.class);
        Sends.repeat(PLAIN, body -> template.syncSend(PLAIN, body));
        Sends.repeat(ORDERED, body -> template.syncSendOrderly(ORDERED, body, "key"));
        Sends.repeat(TRANSACTIONAL, body -> template.sendMessageInTransaction(TRANSACTIONAL, new GenericMessage<>(body), null));
    }

    static class Printer implements RocketMQListener<String> {
        public void onMessage(String body) {
            System.out.println("got " + body);
        }
    }

    @RocketMQMessageListener(topic = PLAIN, consumerGroup = PLAIN + "-readers")
    static class Plain extends Printer {}

    @RocketMQMessageListener(topic = ORDERED, consumerGroup = ORDERED + "-readers", consumeMode = ConsumeMode.ORDERLY)
    static class Ordered extends Printer {}

    @RocketMQMessageListener(topic = TRANSACTIONAL, consumerGroup = TRANSACTIONAL + "-readers")
    static class Transactional extends Printer {}

    @RocketMQTransactionListener
    static class Commits implements RocketMQLocalTransactionListener {
        public RocketMQLocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return RocketMQLocalTransactionState.COMMIT;
        }

        public RocketMQLocalTransactionState checkLocalTransaction(Message message) {
            return RocketMQLocalTransactionState.COMMIT;
        }
    }
}
