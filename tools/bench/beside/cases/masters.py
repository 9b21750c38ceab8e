"""One master with ASYNC_FLUSH beside RocketMQ's, and the replication modes beside each other."""

from collections.abc import Callable, Iterator
from functools import partial

from beside.brokers import Keys
from beside.cases.peers import latency
from beside.cluster import SYNCED, Outcome, cluster_in, cluster_of, group, master, pairs
from beside.rocketmq import RocketMQ, Trireme
from beside.run import Case, Cell, Run, row

ROCKETMQ = "Beside RocketMQ: msg/CPU-s"
MODES = "Replication modes: the peak, and 5,000 msg/s from producer to consumer"
# Consumers read what the sends before them have left.
REMOTING = {
    "send, 64 × 1": ["send", "--connections=64", "--in-flight=1"],
    "pull a backlog, 8 connections": ["pull", "--connections=8"],
    "POP and acknowledge, 8 consumers": ["pop", "--broker-name=bench", "--consumers=8"],
    "transactions, 16 × 16": ["send", "--transactions", "--connections=16", "--in-flight=16"],
}
GRPC = {
    "gRPC: send, 16 × 16": ["grpc", "send", "--topic=GRPC", "--connections=16", "--in-flight=16"],
    "gRPC: receive and acknowledge, 16 consumers": ["grpc", "receive", "--topic=GRPC", "--connections=16"],
}
LAYOUTS: dict[str, tuple[Callable[[], list[Keys]], Keys]] = {
    "2m-2s-async": (partial(pairs, "ASYNC_MASTER"), {}),
    "2m-2s-sync": (partial(pairs, "SYNC_MASTER"), {}),
    "2m-2s-sync, SYNC_FLUSH": (partial(pairs, "SYNC_MASTER"), SYNCED),
    "a Raft group": (group, {}),
    "a Raft group, SYNC_FLUSH": (group, SYNCED),
    "a master alone, SYNC_FLUSH": (master, SYNCED),
}


def outcomes(run: Run, system: Trireme, loads: dict[str, list[str]]) -> list[Outcome]:
    with cluster_in(run) as cluster:
        if loads is GRPC:
            system.start_with_grpc(cluster)
            cluster.prepare_grpc()
        else:
            system.start_with(cluster, master(), {})
        # The JIT compiler needs longer for the proxy. The backlog must outlast the consumers.
        first = system.warmup * (2 if loads is GRPC else 1)
        warmups = [max(first, 15), *[max(1, first // 4)] * (len(loads) - 1)]
        return [cluster.line(*load, warmup=warmup) for load, warmup in zip(loads.values(), warmups, strict=True)]


def beside_rocketmq(loads: dict[str, list[str]], run: Run) -> Iterator[Cell]:
    both = outcomes(run, Trireme(), loads), outcomes(run, RocketMQ(), loads)
    for name, ours, theirs in zip(loads, *both, strict=True):
        yield from row(ROCKETMQ, name, {"Trireme": ours.per_cpu, "RocketMQ": theirs.per_cpu,
                                        "ratio": ours.per_cpu / theirs.per_cpu, "limit": [ours.limit, theirs.limit]})


def modes(run: Run) -> Iterator[Cell]:
    for name, (layout, keys) in LAYOUTS.items():
        with cluster_of(run, layout(), keys) as cluster:
            load = partial(cluster.load, f"--namesrv={cluster.namesrv}")
            paced = load("--producers=1", "--in-flight=256", "--consumers=1", rate=5_000)
            peak = load(warmup=2)
        yield from row(MODES, name, {"msg/s": peak.rate, "msg/CPU-s": peak.per_cpu, "p99, ms": peak.send["p99"],
                                     "limit": peak.limit, "end to end: p50 / p99, ms": latency(paced)})


CASES = [
    Case("rocketmq/remoting", 145, partial(beside_rocketmq, REMOTING), RocketMQ.fetch),
    Case("rocketmq/grpc", 165, partial(beside_rocketmq, GRPC), RocketMQ.fetch),
    Case("modes", 90, modes),
]
