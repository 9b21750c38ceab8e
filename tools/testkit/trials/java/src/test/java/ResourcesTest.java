import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import trireme.testkit.Trireme;
import trireme.testkit.TriremeTest;

/** shop.yaml is the file in examples/resources. */
@Timeout(120)
@TriremeTest(replicas = 3, resources = "shop.yaml")
class ResourcesTest {
    static SendStatus sendAs(Trireme broker, String user) throws Exception {
        var producer = new DefaultMQProducer(user, new AclClientRPCHook(new SessionCredentials(user, broker.password(user))));
        producer.setNamesrvAddr(broker.namesrvAddr());
        producer.setSendMsgTimeout(30_000); // the first send of a JVM on a busy machine can outlast the default of 3 s
        producer.start();
        try {
            return producer.send(new Message("orders", "an order".getBytes(UTF_8))).getSendStatus();
        } finally {
            producer.shutdown();
        }
    }

    @Test
    void theRulesHoldOverRemotingAndGrpc(Trireme broker) throws Exception {
        assertEquals(SendStatus.SEND_OK, sendAs(broker, "shop"));
        Throwable refusal = assertThrows(MQClientException.class, () -> sendAs(broker, "billing")).getCause();
        assertTrue(refusal.getMessage().contains("no permission"), refusal.getMessage());

        var provider = ClientServiceProvider.loadService();
        var billing = ClientConfiguration.newBuilder().setEndpoints(broker.endpoints()).setRequestTimeout(Duration.ofSeconds(30))
            .setCredentialProvider(new StaticSessionCredentialsProvider("billing", broker.password("billing"))).build();
        try (var producer = provider.newProducerBuilder().setClientConfiguration(billing).build();
            var consumer = provider.newSimpleConsumerBuilder().setClientConfiguration(billing).setConsumerGroup("billing")
                .setSubscriptionExpressions(Map.of("orders", FilterExpression.SUB_ALL))
                .setAwaitDuration(Duration.ofSeconds(5)).build()) {
            var received = consumer.receive(1, Duration.ofMinutes(1));
            assertEquals("an order", UTF_8.decode(received.getFirst().getBody()).toString());
            var forged = provider.newMessageBuilder().setTopic("orders").setBody("forged".getBytes(UTF_8)).build();
            refusal = assertThrows(ClientException.class, () -> producer.send(forged));
            assertTrue(refusal.getMessage().contains("no permission"), refusal.getMessage());
        }
    }

    @Test
    void aMistakeIsExplained(Trireme broker, @TempDir Path directory) throws Exception {
        var unknown = assertThrows(IllegalArgumentException.class, () -> broker.password("mail"));
        assertEquals("the resource files have no user mail; they have [billing, shop]", unknown.getMessage());
        var file = Files.writeString(directory.resolve("typo.yaml"), "topics:\n  orders: {queus: 4}\n");
        var rejected = assertThrows(IllegalStateException.class, Trireme.single().resources(file.toString())::start);
        assertTrue(rejected.getMessage().contains("typo.yaml, line 2: unknown key `queus`"), rejected.getMessage());
    }

    @Test
    void aUserMayHaveAnyNameAndPassword(@TempDir Path directory) throws Exception {
        String password = "\"}\\ \u0001密码";
        Files.writeString(directory.resolve("password"), password);
        Files.writeString(directory.resolve("users.yaml"), "users: {error: {passwordFile: password}}");
        try (var broker = Trireme.single().resources(directory.toString()).start()) {
            assertEquals(password, broker.password("error"));
        }
    }
}
