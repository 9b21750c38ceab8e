"""Kafka, under the load of its own client: brokers that are controllers, too."""

import base64
import uuid
from pathlib import Path

from beside.brokers import ROOT
from beside.cluster import Cluster
from beside.processes import Server, output_of
from beside.system import Load, Loading, Mode

VERSION = "4.4.0"
HERE = Path(__file__).resolve().parent / "kafka"
LIBRARIES = ROOT / f"target/peers/kafka-{VERSION}"
CLASSES = ["-cp", f"{LIBRARIES}/*:{LIBRARIES}"]
# Source: Kafka's documentation, "Java Version", whose heap of 6 GiB three brokers on one machine cannot have.
JAVA = ["java", "-Xms2g", "-Xmx2g", "-XX:MetaspaceSize=96m", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20",
        "-XX:InitiatingHeapOccupancyPercent=35", "-XX:G1HeapRegionSize=16M", "-XX:MinMetaspaceFreeRatio=50",
        "-XX:MaxMetaspaceFreeRatio=80", "-XX:+ExplicitGCInvokesConcurrent",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", *CLASSES]
# Each kind of load has a new JVM as its client.
CLIENT_WARMUP = 15


class Kafka:
    name = "Kafka"
    is_jvm = True

    @staticmethod
    def fetch() -> str:
        output_of("mvn", "-q", "-B", "-f", HERE / "pom.xml", f"-Dkafka.version={VERSION}", "validate",
                  f"-DoutputDirectory={LIBRARIES}", "dependency:copy-dependencies")
        output_of("javac", *CLASSES, "-proc:none", "-d", LIBRARIES, HERE / "Load.java")
        return f"Kafka {VERSION}"

    def start(self, cluster: Cluster, mode: Mode) -> None:
        identity = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        for number in range(mode.servers):
            directory = cluster.directory / f"n{number}"
            directory.mkdir()
            settings = {
                "process.roles": "broker,controller",
                "node.id": number,
                "controller.quorum.voters": ",".join(f"{one}@127.0.0.1:{9192 + one}" for one in range(mode.servers)),
                "listeners": f"CLIENT://127.0.0.1:{9092 + number},CONTROLLER://127.0.0.1:{9192 + number}",
                "listener.security.protocol.map": "CLIENT:PLAINTEXT,CONTROLLER:PLAINTEXT",
                "inter.broker.listener.name": "CLIENT",
                "controller.listener.names": "CONTROLLER",
                "log.dirs": directory / "data",
                "min.insync.replicas": min(mode.servers, 2),
            }
            if mode.is_synced:
                settings["log.flush.interval.messages"] = 1
            file = directory / "server.properties"
            file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
            # An id may begin with a dash.
            output_of(*JAVA, "kafka.tools.StorageTool", "format", f"--cluster-id={identity}", "-c", file)
            cluster.add(Server([*JAVA, "kafka.Kafka", file], directory))

    def loading(self, cluster: Cluster, load: Load) -> Loading:
        words = load.words(cluster.run.warmup(CLIENT_WARMUP), cluster.run.seconds)
        addresses = ",".join(f"127.0.0.1:{9092 + number}" for number in range(len(cluster.servers)))
        client = ["java", "-Xms1g", "-Xmx1g", "-Dorg.slf4j.simpleLogger.defaultLogLevel=off", *CLASSES, "Load"]
        return cluster.program([*client, addresses, len(cluster.servers), *words], load.rate)
