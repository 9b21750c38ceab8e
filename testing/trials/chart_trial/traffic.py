"""Java's remoting and gRPC clients, which send and consume in a pod, and the record of their messages.

testing/trials/week/applications.py describes the lines that the applications read and print.
"""

import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from week.applications import CLIENTS, TLS

from . import release
from .images import REGISTRY
from .release import ADMIN
from .shell import expect, run, wait_for

IN_POD = "kubectl -n mq-clients exec -i clients --"
GRPC = "mq-trireme-grpc.mq.svc:8081"
SEND_PERIOD_SECONDS = 0.5


def start_pod() -> None:
    # The pod sees the node's processes, because only a process outside of a container can send SIGKILL to its server.
    container = {"name": "clients", "image": f"{REGISTRY}/clients:trial", "imagePullPolicy": "Never"}
    run("kubectl create namespace mq-clients; kubectl -n mq-clients wait --for=create serviceaccount/default")
    release.create("Pod", "clients", {"hostPID": True, "containers": [container]}, "mq-clients")
    run("kubectl -n mq-clients wait --for=condition=Ready pod/clients --timeout=5m")


def signal(pod: str, name: str) -> None:
    (process,) = run(f"{IN_POD} pgrep -f '^/bin/mqbroker .*brokerIP1={pod}[.][^.]*[.]mq[.]svc'").split()
    run(f"{IN_POD} kill -{name} {process}")


def application(client: str, password: str = "shop-password") -> str:
    """The command that starts an application with the name servers that `helm install` has printed."""
    (name_servers,) = [word for word in run("helm get notes mq").split() if word.endswith(":9876")]
    variables = f"NAMESRV_ADDR='{name_servers}' ENDPOINTS={GRPC} FILTER='*' ACCESS_KEY=shop SECRET_KEY={password}"
    return f"{IN_POD} env -C /{client} {variables} {CLIENTS[client].run.format(home='/tmp')}"


class Flow:
    """A producer and a consumer of one topic. Each message has a number."""

    def __init__(self, topic: str, group: str) -> None:
        self.topic, self.group = topic, group
        self.acknowledged: set[int] = set()
        self.consumed: set[int] = set()
        self.errors: list[str] = []
        # The messages that a procedure has deleted on purpose.
        self.deleted: set[int] = set()
        self.last_number = 0
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, command: str) -> None:
        self.launch(f"{command} consume {self.group}={self.topic}")
        producer = self.launch(f"{command} produce shop={self.topic}")
        threading.Thread(target=self.feed, args=[producer], daemon=True).start()

    def launch(self, command: str) -> subprocess.Popen[bytes]:
        pipe, ready = subprocess.PIPE, threading.Event()
        with Path(f"{self.topic}.log").open("a") as log:
            process = subprocess.Popen(f"exec {command}", shell=True, bufsize=0, stdin=pipe, stdout=pipe, stderr=log)
        self.processes.append(process)
        threading.Thread(target=self.record, args=[process, ready], daemon=True).start()
        wait_for(f"a client of {self.topic} to start", lambda: ready.is_set() or process.poll() is not None)
        expect(ready.is_set(), f"a client did not start: see {self.topic}.log")
        return process

    def feed(self, producer: subprocess.Popen[bytes]) -> None:
        assert producer.stdin
        # Either error means that the producer has been stopped.
        with suppress(BrokenPipeError, ValueError):
            while True:
                self.last_number += 1
                producer.stdin.write(f"{self.topic} {self.last_number} key accept tag\n".encode())
                time.sleep(SEND_PERIOD_SECONDS)

    def record(self, process: subprocess.Popen[bytes], ready: threading.Event) -> None:
        for line in process.stdout or []:
            match line.decode().split():
                case ["ready", _]:
                    ready.set()
                case ["sent", _, number]:
                    self.acknowledged.add(int(number))
                case ["got", _, number, *_]:
                    self.consumed.add(int(number))
                case ["failed", _, _, *error]:
                    self.errors.append(" ".join([time.strftime("%T"), *error]))

    def stored(self, options: str = "") -> set[int]:
        return {int(line.split()[1]) for line in run(f"{ADMIN} tail -t {self.topic} -e {options}").splitlines()}

    def check_consumed(self) -> None:
        begun = self.last_number
        wait_for(f"ten new sends to {self.topic}", lambda: sum(n > begun for n in self.acknowledged.copy()) >= 10)
        due = self.acknowledged - self.deleted
        wait_for(f"the consumer of {self.topic} to get every acknowledged message", lambda: due <= self.consumed)

    def check_stored(self) -> None:
        lost = self.acknowledged - self.deleted - self.stored()
        expect(not lost, f"{self.topic} has lost the acknowledged messages {sorted(lost)}")

    def stop(self) -> None:
        for process in self.processes:
            assert process.stdin
            process.stdin.close()
        wait_for("the clients to stop", lambda: all(process.poll() is not None for process in self.processes))


class Traffic:
    def __init__(self) -> None:
        self.remoting, self.grpc = Flow("orders", "billing"), Flow("payments", "ledger")
        self.flows = [self.remoting, self.grpc]

    def start(self, has_tls: bool = True) -> None:
        release.follow("Create a topic and a user")
        run(f"""{ADMIN} updateTopic -c DefaultCluster -t payments
            {ADMIN} updateSubGroup -c DefaultCluster -g ledger
            {ADMIN} createAcl -c DefaultCluster -s User:shop -r Topic:payments,Group:ledger -a Pub,Sub,Get -d Allow
            {IN_POD} tee /tmp/ca.pem < cluster/application/ca.pem""")
        remoting = application("java5")
        self.remoting.start(remoting if has_tls else remoting.replace(TLS.format(home="/tmp"), ""))
        self.grpc.start(application("java-grpc"))
        self.check()

    def check(self) -> None:
        """The release is healthy, both clients work, and every acknowledged message is consumed and still stored."""
        release.wait_until_healthy()
        for flow in self.flows:
            flow.check_consumed()
            flow.check_stored()

    @contextmanager
    def without_failed_send(self) -> Iterator[None]:
        before = {flow: len(flow.errors) for flow in self.flows}
        yield
        self.check()
        errors = [f"{flow.topic}: {error}" for flow in self.flows for error in flow.errors[before[flow] :]]
        expect(not errors, "\n".join(["these sends have failed:", *errors]))

    def stop(self) -> None:
        for flow in self.flows:
            flow.stop()

    def __str__(self) -> str:
        counts = [f"{len(flow.acknowledged)} acknowledged and {len(flow.errors)} failed" for flow in self.flows]
        return "sends so far: remoting {}, gRPC {}".format(*counts)
