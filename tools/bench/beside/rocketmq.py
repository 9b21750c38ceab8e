"""Trireme and RocketMQ, under the load of `mqbench`: a single master, or three replicas that elect one."""

import json
from contextlib import nullcontext
from functools import partial

from beside.brokers import ROOT, Keys
from beside.cluster import GRPC, PROXY, SYNCED, Cluster, Outcome, group, master
from beside.processes import output_of
from beside.system import Load, Loading, Mode

VERSION = "5.5.0"
BATCH = 32
# Source: RocketMQ `runbroker.sh`, whose heap of 8 GiB three brokers on one machine cannot have.
JAVA = ["java", "-Xms2g", "-Xmx2g", "-XX:+UseG1GC", "-XX:G1HeapRegionSize=16m", "-XX:G1ReservePercent=25",
        "-XX:InitiatingHeapOccupancyPercent=30", "-XX:SoftRefLRUPolicyMSPerMB=0", "-XX:+AlwaysPreTouch",
        # A compiler thread that has ended cannot be told from the others in the CPU time of its process.
        "-XX:-UseDynamicNumberOfCompilerThreads",
        "--add-opens=java.base/java.nio=ALL-UNNAMED", "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED",
        "--add-exports=java.base/jdk.internal.ref=ALL-UNNAMED", "-Duser.home=.", "-Drocketmq.home.dir=.",
        "-cp", ROOT / f"testing/interop/java/target/proxy-{VERSION}/lib/*"]
# With fast failure, sends that have waited 200 ms for a thread are refused. No load has timers, and the flush of an
# idle timer wheel can take half a core in each broker.
KEYS = {"brokerFastFailureEnable": "false", "timerWheelEnable": "false"}
# Source: RocketMQ `conf/dledger`, and the announcement of 4.8.0 for replication in batches.
DLEDGER = {"sendMessageThreadPoolNums": 16, "enableBatchPush": "true"}


class Trireme:
    name = "Trireme"
    is_jvm = False

    @staticmethod
    def fetch() -> str:
        return ""

    def start_with(self, cluster: Cluster, layout: list[Keys], keys: Keys) -> None:
        cluster.start(layout, keys)

    def start_with_grpc(self, cluster: Cluster) -> None:
        cluster.start(master(), {})

    def start(self, cluster: Cluster, mode: Mode) -> None:
        layout = group(cluster.hosts) if mode.servers > 1 else master()
        self.start_with(cluster, layout, SYNCED if mode.is_synced else {})

    def loading(self, cluster: Cluster, load: Load) -> Loading:
        return nullcontext(partial(self.load, cluster, load))

    def load(self, cluster: Cluster, load: Load) -> Outcome:
        batch = BATCH if load.is_batched else 1
        shape = [f"--producers={load.connections()}", f"--in-flight={load.in_flight() // load.connections() // batch}",
                 f"--batch={batch}", f"--consumers={int(load.has_consumer)}"]
        return cluster.load(*shape, rate=load.rate, warmup=load.warmup, seconds=load.seconds)


class RocketMQ(Trireme):
    name = "RocketMQ"
    is_jvm = True

    @staticmethod
    def fetch() -> str:
        """The libraries of the proxy include the broker."""
        pom = ROOT / "testing/interop/java/proxy/pom.xml"
        output_of("mvn", "-q", "-B", "-f", pom, f"-Drocketmq.version={VERSION}", "dependency:copy-dependencies")
        return f"RocketMQ {VERSION}"

    def start_with(self, cluster: Cluster, layout: list[Keys], keys: Keys) -> None:
        tuned = {**KEYS, **(DLEDGER if len(layout) > 1 else {}), **keys}
        cluster.start(layout, tuned, [*JAVA, "org.apache.rocketmq.broker.BrokerStartup"])

    def start_with_grpc(self, cluster: Cluster) -> None:
        """The proxy in one process with its broker."""
        cluster.start_name_server()
        layout, file = master(), cluster.directory / "proxy.json"
        port = int(str(layout[0]["listenPort"]))
        ports = {"grpcServerPort": port + GRPC, "remotingListenPort": port + PROXY}
        file.write_text(json.dumps({"rocketMQClusterName": "DefaultCluster", **ports}))
        proxy = [*JAVA, "org.apache.rocketmq.proxy.ProxyStartup", "-pm", "local", "-n", cluster.namesrv, "-pc", file]
        cluster.start(layout, KEYS, proxy, option="-bc")
