"""Trireme and RocketMQ, under the load of `mqbench`: a single master, or a Raft group of Trireme."""

from contextlib import nullcontext
from functools import partial

from beside.brokers import ROOT, Keys
from beside.cluster import SYNCED, Cluster, Outcome, group, master
from beside.processes import output_of
from beside.system import Load, Loading, Mode

VERSION = "5.5.1"
BATCH = 32
# Source: RocketMQ `runbroker.sh`, whose heap of 8 GiB would take a third of the page cache.
JAVA = ["java", "-Xms2g", "-Xmx2g", "-XX:+UseG1GC", "-XX:G1HeapRegionSize=16m", "-XX:G1ReservePercent=25",
        "-XX:InitiatingHeapOccupancyPercent=30", "-XX:SoftRefLRUPolicyMSPerMB=0", "-XX:+AlwaysPreTouch",
        # A compiler thread that has ended cannot be told from the others in the CPU time of its process.
        "-XX:-UseDynamicNumberOfCompilerThreads",
        "--add-opens=java.base/java.nio=ALL-UNNAMED", "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED",
        "--add-exports=java.base/jdk.internal.ref=ALL-UNNAMED", "-Duser.home=.", "-Drocketmq.home.dir=.",
        "-cp", ROOT / f"testing/interop/java/target/server-{VERSION}/lib/*"]
# With fast failure, sends that have waited 200 ms for a thread are refused. No load has timers, and the flush of an
# idle timer wheel can take half a core in each broker.
KEYS = {"brokerFastFailureEnable": "false", "timerWheelEnable": "false"}


class Trireme:
    name = "Trireme"
    is_jvm = False

    def start_with(self, cluster: Cluster, layout: list[Keys], keys: Keys) -> None:
        cluster.start(layout, keys)

    def start(self, cluster: Cluster, mode: Mode) -> None:
        layout = group(cluster.hosts) if mode.servers > 1 else master()
        self.start_with(cluster, layout, SYNCED if mode.is_synced else {})

    def loading(self, cluster: Cluster, load: Load) -> Loading:
        return nullcontext(partial(self.load, cluster, load))

    def load(self, cluster: Cluster, load: Load) -> Outcome:
        batch = BATCH if load.is_batched else 1
        shape = [f"--producers={load.connections()}", f"--in-flight={load.in_flight() // load.connections() // batch}",
                 f"--batch={batch}", f"--consumers={int(load.has_consumer)}"]
        return cluster.load(*shape, rate=load.rate)


class RocketMQ(Trireme):
    name = "RocketMQ"
    is_jvm = True

    @staticmethod
    def fetch() -> str:
        pom = ROOT / "testing/interop/java/server/pom.xml"
        output_of("mvn", "-q", "-B", "-f", pom, f"-Drocketmq.version={VERSION}", "dependency:copy-dependencies")
        return f"RocketMQ {VERSION}"

    def start_with(self, cluster: Cluster, layout: list[Keys], keys: Keys) -> None:
        cluster.start(layout, {**KEYS, **keys}, [*JAVA, "org.apache.rocketmq.broker.BrokerStartup"])
