import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.common.MQVersion;
import org.apache.rocketmq.remoting.RemotingClient;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.remoting.netty.NettyClientConfig;
import org.apache.rocketmq.remoting.netty.NettyRemotingClient;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/**
 * Sends the same requests of the same users to two brokers, RocketMQ's own and ours, and prints where they decide differently.
 *
 * <pre>Compare users|accounts SEED REQUESTS THEIRS OURS [account …]</pre>
 *
 * With "users" it first creates random users and policies at both; with "accounts" both have the same random plain_acl.yml already.
 * The last line counts the decisions. `testing/interop/src/acl.rs` runs it.
 */
public final class Compare {
    private static final String PASSWORD = "12345678";
    private static final String[] TOPICS = {"a", "ab", "abc", "b", "RMQ_SYS_TRACE_TOPIC"};
    private static final String[] GROUPS = {"g", "gh", "h"};
    private static final String[] RESOURCES = {
        "*", "Topic:*", "Topic:a", "Topic:ab", "Topic:a*", "Topic:ab*", "Topic:b", "Topic:*", "Group:*", "Group:g", "Group:g*",
        "Group:gh", "Group:h", "Cluster:*", "Cluster:InteropCluster"};
    private static final String[] ACTIONS = {"All", "Pub", "Sub", "Create", "Update", "Delete", "Get", "List"};
    private static final String[] HOSTS = {"127.0.0.1", "127.0.0.0/8", "10.0.0.0/8", "10.1.2.3"};

    private final Random random;
    private final Map<String, RemotingClient> clients = new HashMap<>();

    private Compare(long seed) {
        this.random = new Random(seed);
    }

    public static void main(String[] args) throws Exception {
        // The clients' threads would keep the process alive.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        Compare compare = new Compare(Long.parseLong(args[1]));
        int requests = Integer.parseInt(args[2]);
        List<String> brokers = List.of(args[3], args[4]);
        boolean users = args[0].equals("users");
        List<String> names = users ? compare.createUsers(brokers) : Arrays.asList(args).subList(5, args.length);
        Map<String, Integer> counts = new TreeMap<>();
        for (int nth = 0; nth < requests; nth++) {
            String name = compare.pick(names.toArray(new String[0]));
            Asked asked = compare.asked(users);
            // One in twenty has a wrong password.
            String password = compare.random.nextInt(20) == 0 ? "wrong-one" : PASSWORD;
            String theirs = compare.decision(brokers.get(0), name, password, asked);
            String ours = compare.decision(brokers.get(1), name, password, asked);
            counts.merge(theirs, 1, Integer::sum);
            if (!theirs.equals(ours)) {
                System.out.println("DIFFERS " + name + " " + asked + ": RocketMQ says " + theirs + ", we say " + ours);
            }
        }
        System.out.println("COUNTS " + counts);
        System.exit(0);
    }

    /** No message lies there: for a message that is sent back, we check its topic too, and RocketMQ does not. */
    private static final String NOWHERE = "9000000000000";

    /** Code and fields of one request, and its body. */
    private record Asked(int code, Map<String, String> fields, String body) {
    }

    private Asked asked(boolean users) {
        String topic = pick(TOPICS);
        String group = pick(GROUPS);
        // What RocketMQ 4.9.7 asks permission for, and then what only 5.5.0 does.
        int[] both = {310, 11, 12, 34, 35, 38, 15, 36, 25, 215};
        int[] more = {14, 17, 30, 351, 352, 202, 207, 208, 315, 328, 41, 29, 300};
        int kind = random.nextInt(users ? both.length + more.length : both.length);
        int code = kind < both.length ? both[kind] : more[kind - both.length];
        Map<String, String> fields = new HashMap<>();
        String body = "";
        switch (code) {
            case 310 -> {
                fields.putAll(Map.of("a", "producers", "b", topic, "c", "TBW102", "d", "4", "e", "0", "f", "0", "g", "0", "h", "0"));
                fields.putAll(Map.of("i", "", "j", "0", "k", "false"));
                body = "x";
            }
            case 34 -> body = "{\"clientID\":\"c\",\"producerDataSet\":[],\"consumerDataSet\":[{\"groupName\":\"" + group
                + "\",\"consumeType\":\"CONSUME_PASSIVELY\",\"messageModel\":\"CLUSTERING\",\"consumeFromWhere\":\"CONSUME_FROM_LAST_OFFSET\","
                + "\"subscriptionDataSet\":[{\"topic\":\"" + topic + "\",\"subString\":\"*\"},{\"topic\":\"%RETRY%" + group
                + "\",\"subString\":\"*\"}]}]}";
            case 41 -> body = "{\"clientId\":\"c\",\"consumerGroup\":\"" + group + "\",\"mqSet\":[{\"topic\":\"" + topic
                + "\",\"brokerName\":\"x\",\"queueId\":0}]}";
            case 25 -> {
                // An empty change, and only where RocketMQ asks for anything.
                if (users) {
                    return asked(true);
                }
            }
            default -> {
                fields.putAll(Map.of("topic", topic, "consumerGroup", group, "group", group, "groupName", group, "queueId", "0"));
                fields.putAll(Map.of("queueOffset", "0", "maxMsgNums", "1", "sysFlag", "0", "commitOffset", "0", "suspendTimeoutMillis", "0"));
                fields.putAll(Map.of("subVersion", "0", "key", "k", "maxNum", "1", "beginTimestamp", "0", "endTimestamp", "1"));
                fields.putAll(Map.of("clientID", "c", "offset", NOWHERE, "delayLevel", "0", "timestamp", "0", "statsName", "s", "statsKey", "k"));
                fields.putAll(Map.of("defaultTopic", "TBW102", "readQueueNums", "4", "writeQueueNums", "4", "perm", "6"));
                fields.putAll(Map.of("topicFilterType", "SINGLE_TAG", "order", "false", "originMsgId", "", "originTopic", topic));
            }
        }
        return new Asked(code, fields, body);
    }

    /** A for allowed, even when the request then failed; D for denied; S for a wrong signature. */
    private String decision(String broker, String name, String password, Asked asked) throws Exception {
        RemotingCommand answer = ask(broker, name, password, asked);
        String remark = String.valueOf(answer.getRemark());
        if (remark.toLowerCase().contains("check signature failed")) {
            return "S";
        }
        boolean denied = remark.contains("has no permission to access") || remark.contains("AclException");
        return denied ? "D" : "A";
    }

    private RemotingCommand ask(String broker, String name, String password, Asked asked) throws Exception {
        RemotingClient client = clients.computeIfAbsent(name + "/" + password, key -> {
            NettyRemotingClient made = new NettyRemotingClient(new NettyClientConfig());
            made.registerRPCHook(new AclClientRPCHook(new SessionCredentials(name, password)));
            made.start();
            return made;
        });
        RemotingCommand command = RemotingCommand.createRequestCommand(asked.code(), null);
        // Without a version this is a client of RocketMQ 4, whose refused offset queries get no response (docs/design/replication.md#requests-in-flight).
        command.setVersion(MQVersion.CURRENT_VERSION);
        command.setExtFields(new HashMap<>(asked.fields()));
        if (!asked.body().isEmpty()) {
            command.setBody(asked.body().getBytes("UTF-8"));
        }
        try {
            return client.invokeSync(broker, command, 20_000);
        } catch (RemotingException error) {
            throw new IllegalStateException(broker + " did not answer " + asked + " of " + name, error);
        }
    }

    private List<String> createUsers(List<String> brokers) throws Exception {
        List<String> names = new ArrayList<>();
        for (int nth = 0; nth < 40; nth++) {
            String name = "user-" + nth;
            names.add(name);
            String user = "{\"username\":\"" + name + "\",\"password\":\"" + PASSWORD + "\",\"userType\":\"" + (nth == 0 ? "Super" : "Normal") + "\"}";
            both(brokers, new Asked(3001, Map.of("username", name), user));
            // Several changes: they are merged.
            for (int change = random.nextInt(4); change > 0; change--) {
                both(brokers, new Asked(change == 1 ? 3006 : 3007, Map.of("subject", "User:" + name), policies(name)));
            }
        }
        return names;
    }

    private void both(List<String> brokers, Asked asked) throws Exception {
        for (String broker : brokers) {
            RemotingCommand answer = ask(broker, "administrator", PASSWORD, asked);
            if (answer.getCode() != 0) {
                throw new IllegalStateException(broker + " answered " + answer.getCode() + " " + answer.getRemark() + " to " + asked);
            }
        }
    }

    private String policies(String name) {
        StringBuilder entries = new StringBuilder();
        for (int left = 1 + random.nextInt(5); left > 0; left--) {
            String actions = "\"" + pick(ACTIONS) + "\",\"" + pick(ACTIONS) + "\"";
            String hosts = random.nextInt(4) == 0 ? "\"sourceIps\":[\"" + pick(HOSTS) + "\"]," : "";
            String decision = random.nextInt(3) == 0 ? "Deny" : "Allow";
            entries.append("{\"resource\":\"").append(pick(RESOURCES)).append("\",\"actions\":[").append(actions).append("],")
                .append(hosts).append("\"decision\":\"").append(decision).append("\"}").append(left > 1 ? "," : "");
        }
        String type = random.nextInt(4) == 0 ? "Default" : "Custom";
        return "{\"subject\":\"User:" + name + "\",\"policies\":[{\"policyType\":\"" + type + "\",\"entries\":[" + entries + "]}]}";
    }

    private String pick(String[] from) {
        return from[random.nextInt(from.length)];
    }
}
