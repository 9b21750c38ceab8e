"""The trials that move from RocketMQ into a generated cluster: by an import, and step by step with a return."""

import re

from . import rocketmq
from .checks import JAVA, NEW_CERTIFICATE, SERVERS, eventually, printing
from .generated import CONSUME, INSTALL
from .growth import SEND_MORE
from .manual import Step, follow, on

ACCESS = "operate/client-access.md"
MOVE_IN = "deploy/move-in.md"

STARTS = f"""
{rocketmq.written(rocketmq.TRIALS / "handbook/Starts.java")}
NAMESRV_ADDR='mq0:9876;mq1:9876;mq2:9876' {JAVA} Starts.java
"""
BUILD_EXAMPLE = "cp -r /usr/share/doc/trireme/examples/java-remoting .\nmvn -q -f java-remoting"
PLAIN_ADMIN = "JAVA_OPT=-Dtls.config.file= mqadmin"
AT_ROCKETMQ = "export NAMESRV_ADDR=mq3:9876 ROCKETMQ_HOME=/opt/rocketmq\n"
USERS_OF_ACCOUNTS = """
mqadmin createUser -c Shop -u operator -p operator-secret -t Super
mqadmin createUser -c Shop -u shop-app -p shop-secret
mqadmin createAcl -c Shop -s User:shop-app -r Topic:payments,Group:billing -a Pub,Sub,Get -d Allow
"""
COMPANY = """
mkdir company && cd company
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365'
$new -subj /CN=company -keyout ca.key -out ca.pem
for host in mq0 mq1 mq2; do
    $new -subj /CN=$host -keyout $host.key -out $host.pem -CA ca.pem -CAkey ca.key \\
        -addext subjectAltName=DNS:$host,DNS:lb -addext basicConstraints=CA:FALSE
done
"""


def failing(commands: str, *reasons: str) -> str:
    """Expects the commands to fail, and to print each of these patterns."""
    matches = "".join(f"grep -Eq '{reason}' /tmp/said\n" for reason in reasons)
    return f"if (\n{commands}\n) 2>&1 | tee /tmp/said; then exit 1; fi\n{matches}"


def send_as(user: str, password: str, topic: str) -> str:
    return f"""
mkdir -p /tmp/client/conf
printf 'accessKey: {user}\\nsecretKey: {password}\\n' > /tmp/client/conf/tools.yml
ROCKETMQ_HOME=/tmp/client mqadmin sendMessage -n mq0:9876 -t {topic} -p refused
"""


def refusals(unsigned: str, wrong_password: str, forbidden: str) -> Step:
    """RocketMQ's accounts and Trireme's users refuse the same sends, in their own words."""
    commands = failing("ROCKETMQ_HOME=/nonexistent mqadmin sendMessage -n mq0:9876 -t orders -p refused", unsigned)
    commands += failing(send_as("shop-app", "wrong-secret", "payments"), wrong_password)
    commands += failing(send_as("shop-app", "shop-secret", "orders"), forbidden)
    return Step("sends without a user, its password or a permission are refused", "mq1", commands)


def send_without_user(body: str) -> Step:
    commands = f"echo {body} | tee -a sent | NAMESRV_ADDR=mq0:9876 {JAVA} Send"
    return Step("a client sends without a user and TLS", "workstation", commands)


def client_access() -> list[Step]:
    plain_send = f"{PLAIN_ADMIN} sendMessage -t orders -p plain"
    is_of_company = "openssl x509 -in /etc/rocketmq/server.pem -noout -issuer | grep company"
    return [
        Step("a client without TLS is served", "mq0", plain_send),
        *follow(ACCESS, "Stop allowing plain clients"),
        Step("a client without TLS is refused", "mq0", failing(plain_send, "closed|reset")),
        *follow(ACCESS, "Change from a virtual IP to a balancer"),
        Step("no machine has the virtual IP", SERVERS, "! ip -4 address | grep -w <virtual IP>"),
        Step("another authority signs certificates", "workstation", COMPANY),
        *follow(ACCESS, "Change the certificate authority") * 3,
        Step("its certificates are in use", SERVERS, NEW_CERTIFICATE + is_of_company),
    ]


def name_servers() -> list[Step]:
    register, check = follow(MOVE_IN, "Move the clients to the new name server addresses")
    return [
        Step("RocketMQ's name servers run on the other hosts", "mq1 and mq2", rocketmq.server("namesrv")),
        register,
        check._replace(commands=eventually(f"({check.commands}) | grep -c shop-a | grep -x 3")),
        Step("clients start with the new addresses", "workstation", STARTS),
    ]


def rehearsals() -> list[Step]:
    (rehearse,) = follow(MOVE_IN, "Rehearse the import")
    address = f"white-listed address {rocketmq.WHITE_LISTED}"
    accounts = [f"Not ready: these accounts would be refused: .*{name}" for name in ("shop-app", "operator")]
    return [
        Step("the rehearsal names the accounts", "mq0", failing(rehearse.commands, *accounts, address)),
        *follow(MOVE_IN, "Bring the users along"),
        Step("the rehearsal names the white list", "mq0", failing(rehearse.commands, f"Not ready: .*{address}")),
        Step("the white list is given up", "mq0", f"sed -i /{rocketmq.WHITE_LISTED}/d /etc/trireme/plain_acl.yml"),
        printing("The move is ready", [rehearse]),
    ]


def move_in() -> list[Step]:
    require_passwords = follow(MOVE_IN, "Require passwords")
    refused_by_trireme = refusals("username cannot be null", "check signature failed", "no permission.*Topic:orders")
    return [
        *follow(INSTALL, "Install the package"),
        Step("RocketMQ runs", "mq0", rocketmq.start("mq0", "shop-a")),
        refusals("No accessKey is configured", "Check signature failed", "No default permission"),
        Step("the example is built", "workstation", BUILD_EXAMPLE),
        send_without_user("hello"),
        Step("the signed application starts", "mq3", "NAMESRV_ADDR=mq0:9876" + rocketmq.BEGIN_TRAFFIC),
        rocketmq.traffic_flows("at RocketMQ"),
        *name_servers(),
        *follow(MOVE_IN, "Write and install the files"),
        *rehearsals(),
        send_without_user("after-the-rehearsal"),
        rocketmq.traffic_flows("before the stop"),
        Step("RocketMQ stops", SERVERS, rocketmq.STOP),
        *follow(MOVE_IN, "Switch over", "Admit clients without a password", "Start the cluster"),
        rocketmq.traffic_flows("after the move"),
        send_without_user("after-the-move"),
        *follow(MOVE_IN, "Remove the file of accounts"),
        Step("the white-listed application gets a user", "workstation", "cluster/admin/create-example"),
        *on("mq0, under load", require_passwords),
        Step("the only replica that checks leads", "mq0", eventually("mqadmin transferLeader -b shop-a -i n0")),
        rocketmq.traffic_flows("while only the leader checks"),
        refused_by_trireme,
        *on("mq1, then on mq2", require_passwords),
        rocketmq.traffic_flows("with passwords"),
        refused_by_trireme,
        Step("every message of the signed application is accounted for", "mq3", rocketmq.JUDGE_TRAFFIC),
        Step("its sends have failed only during the switch-over", "mq3", rocketmq.FAILURES_ARE_IN_SWITCH_OVER),
        *client_access(),
        Step("the application sends", "workstation", SEND_MORE),
        Step("a consumer gets every message", "workstation", CONSUME),
    ]


def step_by_step() -> list[Step]:
    """RocketMQ runs on mq3. try-return takes the same steps with all kinds of messages."""
    package, write, apply = follow(INSTALL, "Install the package", "Write the files", "Start the servers")
    options = " --cluster-name Shop --broker-names broker-b --allow-plain-clients"
    (move,) = follow(MOVE_IN, "Add them, and drain RocketMQ")
    (edit,) = follow(MOVE_IN, "Start the new brokers")
    back = re.sub("broker-[ab]", lambda name: "broker-b" if name[0] == "broker-a" else "broker-a", move.commands)
    undo = "sed -i 's/;mq3:9876$//; /^tls.enable=false/d' cluster/mq?/etc/trireme/broker-*.conf\n"
    return [
        package._replace(where=f"{package.where}, mq3"),
        Step("RocketMQ runs", "mq3", rocketmq.start("mq3", "broker-a")),
        Step("the signed application starts", "mq3", "NAMESRV_ADDR=mq3:9876" + rocketmq.BEGIN_TRAFFIC),
        rocketmq.traffic_flows("at RocketMQ"),
        write._replace(commands=write.commands.rstrip() + options),
        apply,
        Step("the accounts become users", "mq0", USERS_OF_ACCOUNTS),
        edit,
        move._replace(commands=AT_ROCKETMQ + move.commands),
        Step("RocketMQ's broker stops", "mq3", rocketmq.STOP.replace("*.pid", "broker.pid")),
        rocketmq.traffic_flows("after the move"),
        Step("it starts again", "mq3", rocketmq.server("broker", "-c conf/broker.conf")),
        Step("it is registered", "mq3", AT_ROCKETMQ + eventually("mqadmin clusterList | grep broker-a")),
        Step("it lacks an account", "mq3", AT_ROCKETMQ + failing(back.splitlines()[0], "refuse the users example")),
        Step("that user is deleted", "mq0", "mqadmin deleteUser -c Shop -u example --force"),
        Step("the same steps lead back", "mq3", AT_ROCKETMQ + back),
        Step("the edit is undone", "workstation", undo + edit.commands.partition("\n")[2]),
        Step("the Raft group has left", "mq3", AT_ROCKETMQ + eventually("! mqadmin clusterList | grep broker-b")),
        rocketmq.traffic_flows("after the return"),
        Step("every message of the signed application is accounted for", "mq3", rocketmq.JUDGE_TRAFFIC),
        Step("no send has failed", "mq3", "! grep ^failed producer.log"),
    ]
