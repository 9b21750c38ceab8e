package secured;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.messaging.MessagingException;
import org.springframework.stereotype.Service;
import trireme.testkit.Trireme;
import trireme.testkit.TriremeTest;

/** The properties are those of production, and their variables are not set. shop.yaml is the file in examples/resources. */
@Timeout(120)
@SpringBootTest(properties = {
    "rocketmq.producer.group=shop", "rocketmq.producer.send-message-timeout=30000", "logging.level.root=off",
    "rocketmq.producer.access-key=shop", "rocketmq.producer.secret-key=${SHOP_PASSWORD}",
    "rocketmq.consumer.access-key=billing", "rocketmq.consumer.secret-key=${BILLING_PASSWORD}",
})
@TriremeTest(resources = "shop.yaml", topics = "salaries")
class ResourcesTest {
    @Autowired RocketMQTemplate template;
    @Autowired Billing billing;

    @Test
    void theApplicationMayDoOnlyWhatItsRulesAllow() throws Exception {
        template.syncSend("orders", "an order");
        assertEquals("an order", billing.received.poll(60, SECONDS));
        var refusal = assertThrows(MessagingException.class, () -> template.syncSend("salaries", "a raise"))
            .getMostSpecificCause();
        assertTrue(refusal.getMessage().contains("no permission"), refusal.getMessage());
    }

    @Test
    void eachPasswordIsAProperty(Trireme broker, @Value("${trireme.passwords.billing}") String password) {
        assertEquals(broker.password("billing"), password);
    }
}

@SpringBootApplication
class SecuredShop {}

@Service
@RocketMQMessageListener(topic = "orders", consumerGroup = "billing")
class Billing implements RocketMQListener<String> {
    final BlockingQueue<String> received = new LinkedBlockingQueue<>();

    @Override
    public void onMessage(String body) {
        received.add(body);
    }
}
