"""Servers that run for one measurement, and the loads that they get."""

import itertools
import json
import os
import re
import socket
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from beside import brokers
from beside.brokers import CLUSTER_INFO, Broker, Connection, Keys, Refused, until
from beside.processes import Server, client_of, cpu_seconds, output_of
from beside.run import Figures, Run

# The ports of a broker, from its listenPort. Two below is its fast port, one above that for slaves.
RAFT, GRPC, METRICS = 2, 3, 5
BLOCKS = itertools.count(os.getpid())
# A rate is reached when this share of it is acknowledged.
REACHED = 0.98

SYNCED = {"flushDiskType": "SYNC_FLUSH"}


@dataclass(frozen=True)
class Host:
    address: str = "127.0.0.1"
    # The words before a command that is to run on this host.
    enter: Sequence[object] = ()


LOOPBACK = (Host(),) * 3


def free_port() -> int:
    """One with free neighbours, below the ports that the kernel gives to outgoing connections."""
    for _ in range(1000):
        port = 20_002 + next(BLOCKS) % 1000 * 10
        try:
            for neighbour in range(port - 2, port + METRICS + 1):
                socket.create_server(("127.0.0.1", neighbour)).close()
            return port
        except OSError:
            continue
    raise RuntimeError("no ports are free from 20000 to 29999")


def master() -> list[Keys]:
    return [{"listenPort": free_port()}]


def group(hosts: Sequence[Host] = LOOPBACK) -> list[Keys]:
    ports = [free_port() for _ in hosts]
    peers = ";".join(f"n{number}-{hosts[number].address}:{port + RAFT}" for number, port in enumerate(ports))
    shared = {"enableDLegerCommitLog": "true", "dLegerGroup": "bench", "dLegerPeers": peers}
    return [{**shared, "dLegerSelfId": f"n{number}", "listenPort": port} for number, port in enumerate(ports)]


def pairs(role: str, count: int = 2) -> list[Keys]:
    """Masters in this role, each followed by its slave."""
    roles = list(enumerate([role, "SLAVE"]))
    return [{"brokerName": f"bench{pair or ''}", "brokerId": number, "brokerRole": role, "listenPort": free_port()}
            for pair in range(count) for number, role in roles]


@dataclass(frozen=True)
class Outcome:
    """Of one load. Latencies are in milliseconds, by percentile."""

    rate: float
    per_cpu: float
    limit: str
    send: dict[str, float]
    end_to_end: dict[str, float]

    @staticmethod
    def of(results: dict[str, Any], limit: str, offered: int) -> "Outcome":
        """From the file of `mqbench run`."""
        rate, used = results["acknowledged_per_second"], sum(one["cpu_seconds"] for one in results["processes"])
        if not rate:
            raise Refused("no message was acknowledged within the measured time")
        send, end_to_end = ({name: (results[kind] or {}).get(f"{name}_us", 0) / 1e3 for name in ("p50", "p99", "p999")}
                            for kind in ("send", "end_to_end"))
        limit = "rate" if offered and rate >= REACHED * offered else limit
        return Outcome(rate, rate * results["seconds"] / max(used, 0.01), limit, send, end_to_end)

    def throughput(self) -> Figures:
        """The figures of a load at the peak."""
        return {"msg/s": self.rate, "msg/CPU-s": self.per_cpu, "p99, ms": self.send["p99"], "limit": self.limit}

    def latency(self) -> Figures:
        """The figures of a load at a fixed rate, with a consumer."""
        times: Figures = {f"end to end, {name}, ms": self.end_to_end[name] or "no delivery" for name in ("p50", "p99")}
        return times | {"msg/s": self.rate, "msg/CPU-s": self.per_cpu, "limit": self.limit}


def number_in(text: str, pattern: str) -> float:
    if not (found := re.search(pattern, text)):
        raise RuntimeError(f"{text}\nthe output has nothing like {pattern}")
    return float(found[1])


class Cluster:
    """Has a directory, and kills its processes at the end. The CPU time of `servers` is measured."""

    def __init__(self, run: Run, directory: Path, stack: ExitStack) -> None:
        self.run, self.directory, self.stack = run, directory, stack
        self.servers: list[Server] = []
        self.brokers: list[Broker] = []
        self.namesrv = ""
        self.hosts = list(LOOPBACK)
        # The address of the name server and the clients.
        self.address = "127.0.0.1"

    def add(self, server: Server) -> None:
        self.stack.callback(server.kill)
        self.servers.append(server)

    def start_name_server(self, enter: Sequence[object] = ()) -> None:
        port, directory = free_port(), self.directory / "names"
        directory.mkdir()
        keys = ["--set", f"listenPort={port}", "--set", f"bindAddress={self.address}", "--set", "openToAll=true"]
        self.names = Server([*enter, "env", f"HOME={directory}", self.run.programs / "mqnamesrv", *keys], directory)
        self.stack.callback(self.names.kill)
        self.namesrv = f"{self.address}:{port}"
        until("the name server", self.registered, [self.names])

    def registered(self) -> str:
        with Connection(int(self.namesrv.rpartition(":")[2]), address=self.address) as connection:
            return connection.call(CLUSTER_INFO, {})[1].decode()

    def keys_of(self, own: Keys, keys: Keys, address: str = "127.0.0.1") -> Keys:
        # The stores are deleted afterwards, so they may use the room that a broker otherwise leaves free.
        return {"brokerName": "bench", "brokerIP1": address, "bindAddress": address, "openToAll": "true",
                "namesrvAddr": self.namesrv, "grpcServerPort": int(str(own["listenPort"])) + GRPC,
                "diskSpaceWarningLevelRatio": 98, "cleanFileForciblyEnable": "false", "flushDiskType": "ASYNC_FLUSH",
                **keys, **own}

    def start(self, layout: list[Keys], keys: Keys, command: Sequence[object] = ()) -> None:
        """Starts a name server and brokers, by default Trireme's, and waits until they take messages."""
        if not self.namesrv:
            self.start_name_server()
        for number, (own, host) in enumerate(zip(layout, itertools.cycle(self.hosts))):
            program = [*host.enter, *(command or [self.run.programs / "mqbroker"])]
            settings = self.keys_of(own, keys, host.address)
            self.brokers.append(Broker(program, self.directory / f"n{number}", settings))
            self.add(self.brokers[-1])
        self.leader()
        if "brokerRole" in layout[0]:
            addresses = [f'"{broker.address}:{broker.port}"' for broker in self.brokers]
            until("all brokers", lambda: all(address in self.registered() for address in addresses), self.servers)
            for broker in self.brokers[::2]:
                brokers.leader([broker])

    def leader(self) -> Broker:
        return brokers.leader(self.brokers)

    @contextmanager
    def steady_leader(self) -> Iterator[Broker]:
        """For figures of the leader, which are wrong if another replica takes over."""
        leader = self.leader()
        yield leader
        if self.leader() is not leader:
            raise RuntimeError("the leader changed during the measurement")

    def kill_and_start(self) -> None:
        """Returns when a broker takes messages again."""
        for broker in self.brokers:
            broker.kill()
        for broker in self.brokers:
            broker.start()
        brokers.taker(self.brokers)

    def admin(self, *command: object) -> str:
        leader = self.leader()
        target = ["-n", self.namesrv, "-b", f"{leader.address}:{leader.port}"]
        return output_of(self.run.programs / "mqadmin", *command, *target)

    def mqbench(self, *command: object) -> list[object]:
        """The command of a load on the leader, unless it names its servers. `mqload` has all loads but `run`."""
        if not any(str(word).startswith(("--namesrv", "--broker=", "--endpoint=")) for word in command):
            leader = self.leader()
            address, port = leader.address, leader.port
            target = f"--endpoint={address}:{port + GRPC}" if command[0] == "grpc" else f"--broker={address}:{port}"
            command += (target,)
        pids = [f"--pid={server.process.pid}" for server in self.servers if server.is_running()]
        return [self.run.programs / "mqbench" if command[0] == "run" else self.run.mqload, *command, *pids]

    def load(self, *shape: object, rate: int = 0, warmup: int = 1, seconds: int = 0) -> Outcome:
        """`mqbench run`: by default 256 messages of 1 KiB in flight over 16 connections. No send may fail."""
        results, limit = self.raw_load(*shape, rate=rate, warmup=warmup, seconds=seconds)
        if results["counts"]["refused"] or results["counts"]["unanswered"]:
            raise Refused(f"not all sends were acknowledged: {results['counts']}, {results['refusals']}")
        return Outcome.of(results, limit, rate)

    def raw_load(self, *shape: object, rate: int, warmup: int, seconds: int) -> tuple[dict[str, Any], str]:
        """Returns the results file of `mqbench run`, and the side that limited the load."""
        file = self.directory / "load.json"
        file.unlink(missing_ok=True)
        times = [f"--warmup={self.run.warmup(warmup)}", f"--seconds={seconds or self.run.seconds}"]
        pace = [f"--rate={rate}"] if rate else []
        command = self.mqbench("run", "--keep-topics", f"--json={file}", *times, *pace, *shape)
        with client_of(command, self.servers) as client:
            text, _ = client.process.communicate()
        # The file is there also when the broker has refused everything.
        if not file.exists():
            raise RuntimeError(f"{text}mqbench run failed")
        results = json.loads(file.read_text())
        return results, client.limit(results["started_unix_ms"] / 1e3, results["seconds"])

    def line(self, *command: object, warmup: int = 1, seconds: int = 0) -> Outcome:
        """A load of `mqload` that prints one line."""
        warmup, seconds = self.run.warmup(warmup), seconds or self.run.seconds
        with client_of(self.mqbench(*command, f"--warmup={warmup}", f"--seconds={seconds}"), self.servers) as client:
            begin = time.time() + warmup
            text, _ = client.process.communicate()
        if client.process.returncode or re.search(r"refused [1-9]| 0 msg/s", text):
            raise Refused(f"{text}mqload {command[0]} failed, or its requests did")
        rate, per_cpu, p99 = (number_in(text, unit) for unit in (r"(\d+) msg/s", r"(\d+) msg/CPU-s", r"p99 +(\d+)"))
        return Outcome(rate, per_cpu, client.limit(begin, seconds), {"p99": p99 / 1e3}, {})

    @contextmanager
    def program(self, command: Sequence[object], rate: int) -> Iterator[Callable[[], Outcome]]:
        """Runs a peer's load program, which prints "measuring" before each measurement, and JSON after it.

        A program that measures more than once sends nothing until it reads a line.
        """

        def next_outcome() -> Outcome:
            assert client.process.stdin and client.process.stdout
            # A program that has ended is reported below.
            with suppress(BrokenPipeError):
                os.write(client.process.stdin.fileno(), b"\n")
            line = client.process.stdout.readline()
            begin, before = time.time(), cpu_seconds(self.servers)
            if line != "measuring\n" or not (figures := client.process.stdout.readline()):
                raise RuntimeError(f"{command[0]} ended before it had measured")
            seconds, used = time.time() - begin, cpu_seconds(self.servers) - before
            results = json.loads(figures)
            if results["failed"]:
                raise Refused(f"{results['failed']} sends failed")
            results |= {"seconds": seconds, "processes": [{"cpu_seconds": used}]}
            return Outcome.of(results, client.limit(begin, seconds), rate)

        with client_of(command, self.servers) as client:
            yield next_outcome

    def prepare_grpc(self) -> None:
        """Creates the topic and the consumer group of the gRPC loads, and waits until the endpoint takes a send."""
        self.admin("updateTopic", "-t", "GRPC", "-r", 8, "-w", 8, "-a", "+message.type=NORMAL")
        self.admin("updateSubGroup", "-g", "BENCH_C")
        probe = self.mqbench("grpc", "send", "--topic=GRPC", "--connections=1", "--rate=10",
                             "--warmup=0", "--seconds=1")
        until("the gRPC endpoint", lambda: re.search(r"[1-9]\d* msg/s.*refused 0", output_of(*probe)), self.servers, 1)


@contextmanager
def cluster_in(run: Run, is_in_memory: bool = False) -> Iterator[Cluster]:
    """A cluster without servers yet."""
    parent = Path("/dev/shm") if is_in_memory else run.disk
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory("", "cluster-", parent))
        cluster = Cluster(run, Path(directory), stack)
        try:
            yield cluster
        except (OSError, RuntimeError):
            print(*(server.last_lines() for server in cluster.servers), sep="\n", flush=True)
            raise


@contextmanager
def cluster_of(run: Run, layout: list[Keys], keys: Keys | None = None, is_in_memory: bool = False) -> Iterator[Cluster]:
    """Brokers of Trireme that take messages."""
    with cluster_in(run, is_in_memory) as cluster:
        cluster.start(layout, keys or {})
        yield cluster
