package trireme.interop;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.Callable;

import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * Runs two jobs of rocketmq-streams, and uses a static topic directly, before and after the death of a broker.
 *
 * <p>Arguments: the name server; "ours" or "theirs"; and "restart", "replace" or "kill".
 * Prints a line for each check, and DONE behind the last.
 */
public final class Streams {
    /** Clients refresh their routes every 30 s, and pause between attempts. */
    private static final long WAIT_MILLIS_MAX = 150_000;
    /** The first request of a JVM on a busy machine takes longer than the default. */
    private static final int RESPONSE_MILLIS = 20_000;
    private static final BufferedReader ANSWERS = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));

    interface Step {
        void run() throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        String namesrv = arguments[0];
        boolean isOurs = arguments[1].equals("ours");
        System.setProperty("rocketmq.namesrv.addr", namesrv);
        DefaultMQAdminExt admin = new DefaultMQAdminExt(RESPONSE_MILLIS);
        admin.setInstanceName("admin");
        admin.start();
        DefaultMQProducer producer = new DefaultMQProducer("feeder");
        producer.setSendMsgTimeout(RESPONSE_MILLIS);
        producer.start();
        StaticTopic topic = new StaticTopic(admin, producer, isOurs);
        Job words = new Job.WordCount(admin, producer);
        Job windows = new Job.Windows(admin, producer);

        check("static-topic", topic::createAndUse);
        if (isOurs) {
            check("remapping-is-refused", topic::remapInVain);
        }
        check("jobs-start", () -> {
            words.start(namesrv);
            windows.start(namesrv);
        });
        check("word-count", words::round);
        check("windows", windows::round);
        check("failover", () -> endBroker(arguments[2]));
        check("word-count-after-failover", words::round);
        check("windows-after-failover", windows::round);
        check("static-topic-after-failover", topic::extendAndUse);
        check("jobs-stop", () -> {
            words.stop();
            windows.stop();
        });
        System.out.println("DONE all");
        Runtime.getRuntime().halt(0);
    }

    private static void endBroker(String how) throws Exception {
        String leader = ask("leader");
        if (how.equals("kill")) {
            ask("kill " + leader);
            until("another leader", false, () -> ask("leader").equals(leader));
        } else {
            ask("stop " + leader);
        }
        ask("start " + (how.equals("replace") ? "successor" : leader));
    }

    private static void check(String name, Step step) {
        long began = System.currentTimeMillis();
        try {
            step.run();
            System.out.println("OK " + name + " " + (System.currentTimeMillis() - began));
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            String why = (error + (error.getCause() == null ? "" : ": " + error.getCause())).replace('\n', ' ');
            System.out.println("FAILED " + name + " " + (System.currentTimeMillis() - began) + " " + why);
        }
    }

    private static String ask(String request) throws Exception {
        System.out.println("ASK " + request);
        String answer = ANSWERS.readLine();
        if (answer == null || answer.startsWith("!")) {
            throw new AssertionError(request + ": " + answer);
        }
        return answer;
    }

    static void same(String what, Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError(what + ": expected " + expected + ", found " + found);
        }
    }

    /** Waits until `look` returns what is expected. It may throw until then. */
    static void until(String what, Object expected, Callable<Object> look) throws InterruptedException {
        long end = System.currentTimeMillis() + WAIT_MILLIS_MAX;
        while (true) {
            Object found;
            try {
                found = look.call();
            } catch (Exception error) {
                found = error;
            }
            if (expected.equals(found) || System.currentTimeMillis() > end) {
                same(what, expected, found);
                return;
            }
            Thread.sleep(200);
        }
    }
}
