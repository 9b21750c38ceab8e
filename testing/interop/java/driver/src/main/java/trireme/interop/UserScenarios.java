package trireme.interop;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;

/** mqadmin's commands for users and what they may do, and what clients can do afterwards. */
final class UserScenarios {
    static final String PASSWORD = "bob-secret";
    private static final int NO_PERMISSION = 16;
    /** What brokers of RocketMQ 4 answer when permission is missing. */
    private static final int SYSTEM_ERROR = 1;

    private UserScenarios() {
    }

    static void into(Map<String, Scenario> all) {
        all.put("users", (world, report) -> users(world, report, false));
        all.put("users-failover", (world, report) -> users(world, report, true));
        all.put("admin-every-replica", UserScenarios::everyReplica);
        all.put("accounts", UserScenarios::accounts);
    }

    private static void users(World world, Report report, boolean leaderDies) throws Exception {
        MqAdmin admin = new MqAdmin(world, report);
        String user = world.name("bob");
        String mine = world.topic("mine", 2);
        String other = world.topic("other", 2);
        String at = admin.brokerAddr;
        admin.says(List.of("createUser", "-b", at, "-u", user, "-p", PASSWORD), "success");
        admin.says(List.of("getUser", "-b", at, "-u", user), user, "Normal", "enable");
        admin.says(List.of("listUser", "-b", at), "administrator", user, "Super");
        report.equal(NO_PERMISSION, sends(world, user, PASSWORD, mine), "a user without a policy");
        report.equal(NO_PERMISSION, sends(world, user, "not-bobs", mine), "a wrong password");
        admin.says(List.of("createAcl", "-b", at, "-s", "User:" + user, "-r", "Topic:" + mine, "-a", "Pub", "-d", "Allow"), "success");
        admin.says(List.of("getAcl", "-b", at, "-s", "User:" + user), "User:" + user, "Topic:" + mine, "Pub", "Allow");
        admin.says(List.of("listAcl", "-b", at, "-s", user), "Topic:" + mine);
        may(world, report, user, mine, other, "allowed to send to one topic");
        if (leaderDies) {
            String leader = world.ask("leader");
            world.ask("kill " + leader);
            World.until("another leader", () -> !world.ask("leader").equals(leader));
            may(world, report, user, mine, other, "the same after its leader died");
            world.ask("start " + leader);
            at = new MqAdmin(world, report).brokerAddr;
        }
        admin.says(List.of("updateAcl", "-b", at, "-s", "User:" + user, "-r", "Topic:" + mine, "-a", "Pub", "-d", "Deny"), "success");
        report.equal(NO_PERMISSION, sends(world, user, PASSWORD, mine), "denied");
        admin.says(List.of("deleteAcl", "-b", at, "-s", "User:" + user), "success");
        admin.says(List.of("updateUser", "-b", at, "-u", user, "-t", "Super"), "success");
        report.equal(0, sends(world, user, PASSWORD, other), "a super user");
        admin.says(List.of("deleteUser", "-b", at, "-u", user), "success");
        report.equal(NO_PERMISSION, sends(world, user, PASSWORD, other), "a deleted user");
    }

    /** With -c, mqadmin sends most requests to every replica of a group, and aborts at the first error. */
    private static void everyReplica(World world, Report report) throws Exception {
        MqAdmin admin = new MqAdmin(world, report);
        String[] own = world.options.get("user").split(":", 2);
        MqAdmin rotated = new MqAdmin(world, report, new AclClientRPCHook(new SessionCredentials(own[0], "rotated")));
        String user = world.name("bob");
        String subject = "User:" + user;
        String topic = world.name("everywhere");
        String group = world.name("readers");
        World.until("three replicas are registered",
            () -> world.admin().examineBrokerClusterInfo().getBrokerAddrTable().get(admin.brokerName).getBrokerAddrs().size() == 3);
        inCluster(admin, "updateTopic", "-t", topic, "-r", "2", "-w", "2");
        inCluster(admin, "updateSubGroup", "-g", group);
        inCluster(admin, "updateBrokerConfig", "-k", "fileReservedTime", "-v", "71");
        inCluster(admin, "createUser", "-u", user, "-p", "first");
        inCluster(admin, "updateUser", "-u", user, "-p", PASSWORD);
        inCluster(admin, "createAcl", "-s", subject, "-r", "Topic:" + topic, "-a", "Pub", "-d", "Allow");
        report.equal(0, sends(world, user, PASSWORD, topic), "a user of the whole cluster");
        inCluster(admin, "updateAcl", "-s", subject, "-r", "Topic:" + topic, "-a", "Pub", "-d", "Deny");
        inCluster(admin, "deleteAcl", "-s", subject, "-r", "Topic:" + topic);
        inCluster(admin, "createAcl", "-s", subject, "-r", "Topic:" + topic, "-a", "Pub", "-d", "Allow");
        inCluster(admin, "deleteAcl", "-s", subject);
        inCluster(admin, "deleteUser", "-u", user);
        report.equal(NO_PERMISSION, sends(world, user, PASSWORD, topic), "a deleted user");
        inCluster(admin, "deleteSubGroup", "-g", group, "-r", "true");
        inCluster(admin, "deleteTopic", "-t", topic);

        // The first copy of this request replaces the password that has signed the others.
        inCluster(admin, "updateUser", "-u", own[0], "-p", "rotated");
        report.has(admin.attempt("getUser", "-b", admin.brokerAddr, "-u", own[0]), "Exception", "the former password");
        rotated.says(List.of("updateUser", "-b", admin.brokerAddr, "-u", own[0], "-p", own[1]), "success");
    }

    private static void inCluster(MqAdmin admin, String... words) {
        List<String> all = new ArrayList<>(List.of(words));
        all.addAll(List.of("-c", admin.cluster));
        admin.says(all, "success");
    }

    static void may(World world, Report report, String user, String mine, String other, String when) throws Exception {
        World.within(World.TIMEOUT_MS, () -> sends(world, user, PASSWORD, mine) == 0);
        report.equal(0, sends(world, user, PASSWORD, mine), when);
        report.equal(NO_PERMISSION, sends(world, user, PASSWORD, other), when + ", another topic");
    }

    private static void accounts(World world, Report report) throws Exception {
        MqAdmin admin = new MqAdmin(world, report);
        String account = world.name("bob");
        String mine = world.topic("mine", 2);
        String other = world.topic("other", 2);
        String at = admin.brokerAddr;
        admin.says(List.of("updateAclConfig", "-b", at, "-a", account, "-s", PASSWORD, "-t", mine + "=PUB", "-i", "DENY", "-u", "SUB",
            "-m", "false"), "success");
        admin.says(List.of("clusterAclConfigVersion", "-b", at), admin.brokerName);
        report.equal(0, sends(world, account, PASSWORD, mine), "an account with PUB");
        report.equal(SYSTEM_ERROR, sends(world, account, PASSWORD, other), "an account without");
        report.equal(SYSTEM_ERROR, sends(world, account, "not-bobs", mine), "a wrong secret");
        admin.says(List.of("updateGlobalWhiteAddr", "-b", at, "-g", "10.9.8.7,10.9.8.6"), "success");
        admin.says(List.of("deleteAccessConfig", "-b", at, "-a", account), "success");
        report.equal(SYSTEM_ERROR, sends(world, account, PASSWORD, mine), "a deleted account");
    }

    /** The code that a send ends with. */
    private static int sends(World world, String user, String password, String topic) throws Exception {
        var signed = new AclClientRPCHook(new SessionCredentials(user, password));
        DefaultMQProducer producer = world.dressed(new DefaultMQProducer(world.name("p"), signed));
        producer.setRetryTimesWhenSendFailed(0);
        producer.setSendMsgTimeout(10_000);
        producer.start();
        try {
            producer.send(World.message(topic, "*", "signed", 100));
            return world.lie.equals("none") ? 0 : NO_PERMISSION;
        } catch (MQBrokerException refused) {
            return refused.getResponseCode();
        } catch (MQClientException refused) {
            return refused.getResponseCode();
        } finally {
            producer.shutdown();
        }
    }
}
