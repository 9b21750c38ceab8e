"""The trial that moves from a RocketMQ broker into a generated cluster, and then changes how clients connect."""

from .checks import JAVA, NEW_CERTIFICATE, SERVERS, eventually, printing
from .generated import CONSUME, INSTALL
from .growth import SEND_MORE
from .machines import ROOT
from .manual import Step, follow

ACCESS = "operate/client-access.md"
MOVE_IN = "deploy/move-in.md"

SERVERS_POM = ROOT / "testing/interop/java/server/pom.xml"
START_ROCKETMQ = f"""
mkdir -p /opt/rocketmq/conf
cd /opt/rocketmq
cat > pom.xml <<'END'
{SERVERS_POM.read_text()}END
mvn -q -Dout=$PWD dependency:copy-dependencies
printf '%s\\n' brokerClusterName=Shop brokerName=shop-a namesrvAddr=mq0:9876 storePathRootDir=$PWD/store > conf/broker.conf
start() {{
    ROCKETMQ_HOME=$PWD java -Xmx1g -XX:TieredStopAtLevel=1 --add-opens=java.base/{{java.nio,sun.nio.ch,jdk.internal.ref}}=ALL-UNNAMED \\
        -cp 'lib/*' "org.apache.rocketmq.$1.$2" "${{@:3}}" &> /var/log/mq-java-$1.log < /dev/null &
    echo $! > $1.pid
}}
start namesrv NamesrvStartup
start broker BrokerStartup -c conf/broker.conf
{eventually("mqadmin updateTopic -n mq0:9876 -c Shop -t Greetings")}
mqadmin updateTopic -n mq0:9876 -c Shop -t orders
"""
STOP_ROCKETMQ = """
for pid in $(cat /opt/rocketmq/{broker,namesrv}.pid); do kill $pid; tail --pid $pid -f /dev/null; done
"""
BUILD_EXAMPLE = "cp -r /usr/share/doc/trireme/examples/java-remoting .\nmvn -q -f java-remoting"
PLAIN_ADMIN = "JAVA_OPT=-Dtls.config.file= mqadmin"
COMPANY = """
mkdir company && cd company
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365'
$new -subj /CN=company -keyout ca.key -out ca.pem
for host in mq0 mq1 mq2; do
    $new -subj /CN=$host -keyout $host.key -out $host.pem -CA ca.pem -CAkey ca.key \\
        -addext subjectAltName=DNS:$host,DNS:lb -addext basicConstraints=CA:FALSE
done
"""


def send_without_user(body: str) -> Step:
    commands = f"echo {body} | tee -a sent | NAMESRV_ADDR=mq0:9876 {JAVA} Send"
    return Step("a client sends without a user and TLS", "workstation", commands)


def client_access() -> list[Step]:
    is_of_company = "openssl x509 -in /etc/rocketmq/server.pem -noout -issuer | grep company"
    return [
        Step("a client without TLS is served", "mq0", f"{PLAIN_ADMIN} sendMessage -t orders -p plain"),
        *follow(ACCESS, "Stop allowing plain clients"),
        Step("a client without TLS is refused", "mq0", f"! {PLAIN_ADMIN} sendMessage -t orders -p plain"),
        *follow(ACCESS, "Change from a virtual IP to a balancer"),
        Step("no machine has the virtual IP", SERVERS, "! ip -4 address | grep -w <virtual IP>"),
        Step("another authority signs certificates", "workstation", COMPANY),
        *follow(ACCESS, "Change the certificate authority") * 3,
        Step("its certificates are in use", SERVERS, NEW_CERTIFICATE + is_of_company),
    ]


def move_in() -> list[Step]:
    return [
        *follow(INSTALL, "Install the package"),
        Step("RocketMQ runs", "mq0", START_ROCKETMQ),
        Step("the example is built", "workstation", BUILD_EXAMPLE),
        send_without_user("hello"),
        *follow(MOVE_IN, "Write and install the files", "Admit clients without a password"),
        printing("The move is ready", follow(MOVE_IN, "Rehearse the import")),
        send_without_user("after-the-rehearsal"),
        Step("RocketMQ stops", "mq0", STOP_ROCKETMQ),
        *follow(MOVE_IN, "Switch over"),
        send_without_user("after-the-move"),
        Step("the application gets a user", "workstation", "cluster/admin/create-example"),
        *follow(MOVE_IN, "Require passwords"),
        Step(
            "a send without a user is refused",
            "mq0",
            "! ROCKETMQ_HOME=/nonexistent mqadmin sendMessage -n mq0:9876 -t orders -p x",
        ),
        *client_access(),
        Step("the application sends", "workstation", SEND_MORE),
        Step("a consumer gets every message", "workstation", CONSUME),
    ]
