"""A RocketMQ 4 with accounts, and an application that signs with one of them and is never restarted."""

from pathlib import Path

from .checks import eventually
from .machines import MACHINES, ROOT, SUBNET, run
from .manual import Step

VERSION = "4.9.7"
SERVERS_POM = ROOT / "testing/interop/java/server/pom.xml"
TRIALS = ROOT / "testing/trials"
WHITE_LISTED = f"{SUBNET}.{MACHINES.index('workstation') + 1}"
ACCOUNTS = f"""\
globalWhiteRemoteAddresses:
- {WHITE_LISTED}
accounts:
- accessKey: shop-app
  secretKey: shop-secret
  defaultTopicPerm: DENY
  defaultGroupPerm: SUB
  topicPerms:
  - payments=PUB|SUB
- accessKey: operator
  secretKey: operator-secret
  admin: true
"""
JVM = "java -Xmx512m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp '/opt/rocketmq/lib/*:.'"


def download(directory: Path) -> None:
    """Fills this machine's Maven cache, which the machines of a trial see."""
    options = [f"-Drocketmq.version={VERSION}", f"-Dout={directory}"]
    run("mvn", "-q", "-f", SERVERS_POM, *options, "dependency:copy-dependencies")


def written(*files: Path) -> str:
    """Commands that copy files of the repository into the working directory."""
    return "".join(f"cat > {file.name} <<'END'\n{file.read_text()}END\n" for file in files)


def server(name: str, arguments: str = "") -> str:
    return f"""
cd /opt/rocketmq
ROCKETMQ_HOME=$PWD {JVM} --add-opens=java.base/{{java.nio,sun.nio.ch,jdk.internal.ref}}=ALL-UNNAMED \\
    org.apache.rocketmq.{name}.{name.title()}Startup {arguments} &> /var/log/mq-java-{name}.log < /dev/null &
echo $! > {name}.pid
{eventually(f"grep 'boot success' /var/log/mq-java-{name}.log")}
"""


def start(host: str, name: str) -> str:
    """Installs RocketMQ, also on mq1 to mq3, and starts a name server and a broker on this host."""
    return f"""
mkdir -p /opt/rocketmq/conf
cd /opt/rocketmq
{written(SERVERS_POM)}
mvn -q -Drocketmq.version={VERSION} -Dout=$PWD dependency:copy-dependencies
echo '<configuration><root level="OFF"/></configuration>' | tee conf/logback_{{broker,namesrv}}.xml
for host in mq1 mq2 mq3; do [ $host = {host} ] || cp -r /opt/rocketmq /run/machines/$host/opt; done
printf '%s\\n' brokerClusterName=Shop brokerName={name} namesrvAddr={host}:9876 storePathRootDir=$PWD/store aclEnable=true \\
    > conf/broker.conf
echo '{ACCOUNTS}' > conf/plain_acl.yml
printf 'accessKey: operator\\nsecretKey: operator-secret\\n' > conf/tools.yml
{server("namesrv")}
{server("broker", "-c conf/broker.conf")}
export ROCKETMQ_HOME=$PWD
{eventually(f"mqadmin updateTopic -n {host}:9876 -c Shop -t Greetings")}
for topic in orders payments; do mqadmin updateTopic -n {host}:9876 -c Shop -t $topic; done
"""


STOP = "for pid in $(cat /opt/rocketmq/*.pid); do kill $pid; tail --pid $pid -f /dev/null; done"

# The number of a message is the time at which the application was told to send it. The caller sets NAMESRV_ADDR.
NOW = "date +%s%3N"
BEGIN_TRAFFIC = f"""
{written(*(TRIALS / f"{name}.java" for name in ("applications/Application", "applications/RemotingApplication")))}
javac -cp '/opt/rocketmq/lib/*' *.java
export ACCESS_KEY=shop-app SECRET_KEY=shop-secret FILTER='*' NAMESRV_ADDR
orders() {{
    until grep -q ^ready producer.log; do sleep 1; done
    until [ -e enough ]; do echo "payments $({NOW} | tee -a ordered) key commit tag"; sleep 0.2; done
    idle
}}
idle() {{ until [ -e judged ]; do sleep 1; done; }}
(idle | {JVM} RemotingApplication consume billing=payments) &> consumer.log < /dev/null &
(orders | {JVM} RemotingApplication produce shop=payments) &> producer.log < /dev/null &
"""
NUMBERS = """numbers() { awk -v what="^($1)$" '$1 ~ what { print $3 }' producer.log consumer.log | sort -u; }"""
JUDGE_TRAFFIC = f"""
{NUMBERS}
touch enough
sleep 1
{eventually("numbers 'sent|failed' | diff - ordered")}
{eventually("! comm -23 <(numbers sent) <(numbers got) | grep .")}
touch judged
echo "$(wc -l < ordered) sends: $(numbers sent | wc -l) acknowledged, $(numbers failed | wc -l) failed," \\
    "$(numbers got | wc -l) consumed in $(grep -c ^got consumer.log) deliveries"
if numbers got | grep -vxFf ordered; then echo "these messages were never sent"; exit 1; fi
"""
# A send that began up to a timeout before RocketMQ stopped may fail too.
FAILURES_ARE_IN_SWITCH_OVER = """
awk -v from=$(($(cat before-the-stop) - 3000)) -v to=$(cat after-the-move) \\
    '$1 == "failed" && ($3 < from || $3 > to) { print "outside the switch-over:", $0; status = 1 } END { exit status }' producer.log
"""


def traffic_flows(when: str) -> Step:
    """Waits until a new message is consumed, and then writes the time into a file that is named after `when`."""
    is_consumed = eventually('[ "$(numbers got | tail -n 1)" -gt $since ]')
    commands = f"{NUMBERS}\nsince=$({NOW})\n{is_consumed}\n{NOW} > {when.replace(' ', '-')}"
    return Step(f"the signed application sends and consumes {when}", "mq3", commands)
