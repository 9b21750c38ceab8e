"""The processes of the applications: for each client library a producer and two consumers.

An application gets `produce` or `consume`, and GROUP=TOPIC,TOPIC for each group. It prints "ready PID", and shuts down
when its input ends. A consumer subscribes to the tags in the variable FILTER. A producer sends each line of its input,
"TOPIC NUMBER KEY FATE TAG PADDING", without retries of its own.
The end of the topic's name is the kind of message. All print "sent", "failed", "got" or "rejected", the topic, the number,
and the error or the queue.
"""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from clients import BUILT, JAVA, MAVEN, PIP, Client
from handbook.machines import SUBNET

from . import dledger
from .history import KINDS, topic_of
from .traffic import Traffic
from .waiting import Stuck, need

TLS = "-Dtls.enable=true -Dtls.test.mode.enable=false -Dtls.client.authServer=true -Dtls.client.trustCertPath={home}/ca.pem"
# Before 5.x, the code that signs requests is in a library of its own.
WITH_ACL = (
    "sed -i 's#</dependencies>#<dependency><groupId>org.apache.rocketmq</groupId><artifactId>rocketmq-acl</artifactId>"
    f"<version>4.9.8</version></dependency>&#' pom.xml && {MAVEN} -Drocketmq.version=4.9.8"
)
STARTS_MAX = 5


def java(title: str, protocol: str, build: str, options: str) -> Client:
    main = f"{protocol}Application"
    sources = f"applications/{main}.java applications/Application.java"
    return Client(
        title, f"java-{protocol.lower()}", sources, build, f"{JAVA} -Xmx128m -XX:-UsePerfData {options} {main}"
    )


CLIENTS = {
    "java4": java("Java 4.9, remoting", "Remoting", WITH_ACL, f"{TLS} -Dvip=true"),
    "java5": java("Java 5.x, remoting", "Remoting", MAVEN, TLS),
    "go": Client("Go, remoting", "go", "applications/application.go", "go build -buildvcs=false -o shop .", "./shop"),
    "java-grpc": java("Java, gRPC", "Grpc", MAVEN, ""),
    "python": Client("Python, gRPC", "python", "applications/application.py", PIP, ".venv/bin/python application.py"),
}
ALL_CLIENTS = CLIENTS | {dledger.CLIENT: java(f"Java 5.x, with RocketMQ {dledger.VERSION}", "Remoting", MAVEN, "")}


class User(NamedTuple):
    name: str
    password: str


def groups_of(client: str) -> dict[str, list[str]]:
    """The consumer groups, with their topics."""
    return {
        f"billing-{client}": [topic_of(client, kind) for kind in KINDS if kind != "ordered"],
        f"billing-{client}-ordered": [topic_of(client, "ordered")],
    }


def shut_down(name: str, process: subprocess.Popen[bytes]) -> None:
    assert process.stdin
    process.stdin.close()
    need(f"{name} to shut down", lambda: process.poll() is not None)


class Applications:
    def __init__(self, traffic: Traffic, home: Path, address: str) -> None:
        self.traffic, self.home, self.address = traffic, home, address
        self.user = User("shop", "shop-password")
        self.filter = "*"
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def deploy_consumers(self, members: tuple[int, ...] = (0, 1)) -> None:
        """Starts each consumer, and then stops the one that it replaces."""
        with ThreadPoolExecutor() as stopping:
            stops = []
            for member in members:
                for client in self.traffic.clients:
                    new = self.start(client, "consume", groups_of(client))
                    stops.append(stopping.submit(self.replace, f"consumer {member} of {client}", new))
        for stop in stops:
            stop.result()

    def stop_consumers(self) -> None:
        for name in [name for name in self.running if name.startswith("consumer")]:
            shut_down(name, self.running.pop(name))

    def deploy_producer(self, client: str) -> None:
        new = self.start(client, "produce", {f"shop-{client}": [topic_of(client, kind) for kind in KINDS]})
        assert new.stdin
        self.traffic.send_through(client, new.stdin)
        self.replace(f"the producer of {client}", new)

    def resume_transaction_checks(self) -> None:
        """The remedy of docs/known-limits.md for Python's producer, which gets no checks after a lost connection."""
        if "python" in self.traffic.clients:
            self.deploy_producer("python")

    def check_running(self) -> None:
        for name, process in self.running.items():
            if process.poll() is not None:
                raise Stuck(f"{name} ended with status {process.returncode}")

    def replace(self, name: str, new: subprocess.Popen[bytes]) -> None:
        old, self.running[name] = self.running.get(name), new
        if old:
            shut_down(name, old)

    def start(self, client: str, role: str, groups: dict[str, list[str]]) -> subprocess.Popen[bytes]:
        """Tries several times: on a busy machine a client with default timeouts can fail to start."""
        arguments = [role, *(f"{group}={','.join(topics)}" for group, topics in groups.items())]
        for _ in range(STARTS_MAX):
            process = self.try_start(client, arguments)
            if process.poll() is None:
                return process
        raise Stuck(f"{client} fails to start: see {client}.log")

    def try_start(self, client: str, arguments: list[str]) -> subprocess.Popen[bytes]:
        name_servers = ";".join(f"{SUBNET}.{number}:9876" for number in (1, 2, 3))
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "NAMESRV_ADDR": dledger.NAME_SERVER if client == dledger.CLIENT else name_servers,
            "ENDPOINTS": f"{self.address}:8081",
            "FILTER": self.filter,
            "ACCESS_KEY": self.user.name,
            "SECRET_KEY": self.user.password,
            "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": str(self.home / "ca.pem"),
        }
        command = [word.format(home=self.home) for word in ALL_CLIENTS[client].run.split()] + arguments
        with (self.home / f"{client}.log").open("a") as log:
            process = subprocess.Popen(
                command,
                bufsize=0,
                cwd=BUILT / f"week-{client}",
                env=environment,
                stdin=subprocess.PIPE,
                stdout=self.traffic.reports,
                stderr=log,
                # Linux shares the processors by session, so a JVM that starts would stall the other applications.
                start_new_session=True,
            )
        need(f"{client} to start", lambda: process.pid in self.traffic.ready or process.poll() is not None)
        return process
