// Sends each line of the standard input to the topic Greetings.
package greetings.producer;

import greetings.Security;
import java.time.Duration;
import java.util.Scanner;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.boot.CommandLineRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.core.retry.RetryPolicy;
import org.springframework.core.retry.RetryTemplate;

@SpringBootApplication
public class Send {
    public static void main(String[] args) {
        Security.configureTls();
        SpringApplication.run(Send.class, args).close();
    }

    @Bean
    CommandLineRunner sendLines(RocketMQTemplate rocketMQ) {
        // A slow failover can outlast the client's own retries.
        var retry = new RetryTemplate(RetryPolicy.builder().maxRetries(60).delay(Duration.ofSeconds(1)).build());
        return args -> {
            for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
                var line = lines.nextLine();
                retry.execute(() -> rocketMQ.syncSend("Greetings", line));
            }
        };
    }
}
