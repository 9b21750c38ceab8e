"""RocketMQ's Raft mode, DLedger, on the site's spare machines: a name server and three brokers, without users or TLS."""

import os
import re
import subprocess
from pathlib import Path

from handbook.machines import MACHINES, ROOT, SUBNET, run
from handbook.rocketmq import SERVERS_POM

from .history import KINDS, topic_of
from .waiting import Stuck, need

VERSION = "5.5.1"
# The application that uses these brokers.
CLIENT = "rocketmq"
HOSTS = {name: f"{SUBNET}.{MACHINES.index(name) + 1}" for name in ("mq3", "mq4", "mq5")}
# RocketMQ takes a number from each id, after its first letter.
IDS = {name: f"n{number}" for number, name in enumerate(HOSTS)}
# The name server has a machine of its own, so that it outlives every broker.
NAME_SERVER_HOST = "workstation"
NAME_SERVER = f"{SUBNET}.{MACHINES.index(NAME_SERVER_HOST) + 1}:9876"
# A pause consists of timeouts. The optimising compiler would only take the processors from the other programs.
JAVA = [
    *("java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Duser.home=.", "-Drocketmq.home.dir=."),
    *(f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("java.nio", "sun.nio.ch", "jdk.internal.ref")),
    *("-cp", f"{ROOT}/testing/interop/java/target/server-{VERSION}/lib/*"),
]
# Source: RocketMQ `conf/dledger`. No application has timers, and an idle timer wheel can take half a core.
KEYS = f"""\
brokerName=dledger
namesrvAddr={NAME_SERVER}
enableDLegerCommitLog=true
dLegerGroup=dledger
dLegerPeers={";".join(f"{IDS[name]}-{address}:40911" for name, address in HOSTS.items())}
sendMessageThreadPoolNums=16
timerWheelEnable=false
"""


def download() -> None:
    run("mvn", "-q", "-B", "-f", SERVERS_POM, f"-Drocketmq.version={VERSION}", "dependency:copy-dependencies")


class DLedger:
    """Must be made inside a site. Its processes end with the site's namespaces."""

    def __init__(self, home: Path, mqadmin: Path) -> None:
        self.home, self.mqadmin = home, mqadmin
        self.brokers: dict[str, subprocess.Popen[bytes]] = {}

    def install(self) -> None:
        self.start_server(NAME_SERVER_HOST, "namesrv.NamesrvStartup")
        for name in HOSTS:
            self.start_broker(name)
        self.wait_for_replicas()
        # Followers copy the topics only every 10 s, so each broker gets them directly.
        for address in HOSTS.values():
            for kind in KINDS:
                created = self.admin(f"updateTopic -b {address}:10911 -t {topic_of(CLIENT, kind)} -r 2 -w 2")
                created.check_returncode()
        need("the routes of RocketMQ's topics", self.has_routes)

    def has_routes(self) -> bool:
        return all(self.admin(f"topicRoute -t {topic_of(CLIENT, kind)}").returncode == 0 for kind in KINDS)

    def start_broker(self, name: str) -> None:
        # The stores are in memory, like those of the site.
        store, file = self.home / "machines" / f"dledger-{name}", self.home / f"dledger-{name}.conf"
        file.write_text(f"{KEYS}dLegerSelfId={IDS[name]}\nbrokerIP1={HOSTS[name]}\nstorePathRootDir={store}\n")
        self.brokers[name] = self.start_server(name, "broker.BrokerStartup", "-c", str(file))

    def kill_leader(self) -> str:
        """Returns the name of its machine."""
        self.wait_for_replicas()
        leader = self.registered()[0]
        self.brokers[leader].kill()
        self.brokers[leader].wait()
        return leader

    def wait_for_replicas(self) -> None:
        need("three brokers of RocketMQ, one as the leader", self.is_complete)

    def is_complete(self) -> bool:
        for name, process in self.brokers.items():
            if process.poll() is not None:
                raise Stuck(f"RocketMQ's broker ended with status {process.returncode}: see rocketmq-{name}/output")
        brokers = self.registered()
        return 0 in brokers and set(brokers.values()) == set(HOSTS)

    def registered(self) -> dict[int, str]:
        """The machine of each broker that the name server lists, by broker id. The leader has id 0."""
        names = {address: name for name, address in HOSTS.items()}
        rows = re.findall(r"dledger +(\d+) +([\d.]+):10911", self.admin("clusterList").stdout)
        return {int(broker_id): names[address] for broker_id, address in rows}

    def admin(self, words: str) -> subprocess.CompletedProcess[str]:
        command = [str(self.mqadmin), *words.split(), "-n", NAME_SERVER]
        return subprocess.run(command, env={"HOME": str(self.home)}, capture_output=True, text=True, check=False)

    def start_server(self, machine: str, main: str, *arguments: str) -> subprocess.Popen[bytes]:
        directory = self.home / f"rocketmq-{machine}"
        directory.mkdir(exist_ok=True)
        command = ["ip", "netns", "exec", machine, *JAVA, f"org.apache.rocketmq.{main}", *arguments]
        with (directory / "output").open("a") as log:
            # Linux shares the processors by session, so a JVM that starts does not stall the applications.
            return subprocess.Popen(
                command,
                cwd=directory,
                env={"PATH": os.environ["PATH"]},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
