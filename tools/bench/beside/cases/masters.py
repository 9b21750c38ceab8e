"""One master with ASYNC_FLUSH beside RocketMQ's, and the replication modes beside each other."""

from collections.abc import Callable, Iterator
from functools import partial

from beside.brokers import Keys
from beside.cases.peers import latency
from beside.cluster import SYNCED, Outcome, cluster_in, cluster_of, group, master, middle, pairs
from beside.results import UNSTEADY
from beside.rocketmq import RocketMQ, Trireme
from beside.run import Case, Cell, Run, row
from beside.steady import jvm_seconds, when_steady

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


def outcomes(run: Run, system: Trireme, loads: dict[str, list[str]]) -> list[Outcome | None]:
    with cluster_in(run) as cluster:
        if loads is GRPC:
            system.start_with_grpc(cluster)
            cluster.prepare_grpc()
        else:
            system.start_with(cluster, master(), {})
        sends = next(iter(loads.values()))

        def once(load: list[str], seconds: int) -> Outcome:
            if "pop" in load or "receive" in load:
                # The backlog must outlast these consumers.
                cluster.line(*sends, seconds=2 * seconds)
            return cluster.line(*load, warmup=15 if load is sends and not system.is_jvm else 1, seconds=seconds)

        return [when_steady(run, partial(once, load, jvm_seconds(run))) if system.is_jvm else once(load, run.seconds)
                for load in loads.values()]


def beside_rocketmq(loads: dict[str, list[str]], run: Run) -> Iterator[Cell]:
    both = outcomes(run, Trireme(), loads), outcomes(run, RocketMQ(), loads)
    for name, ours, theirs in zip(loads, *both, strict=True):
        assert ours
        if not theirs:
            yield from row(ROCKETMQ, name, {"Trireme": ours.per_cpu, "RocketMQ": UNSTEADY})
            continue
        yield from row(ROCKETMQ, name, {"Trireme": ours.per_cpu, "RocketMQ": theirs.per_cpu,
                                        "ratio": ours.per_cpu / theirs.per_cpu, "limit": [ours.limit, theirs.limit]})


def loads_of_mode(run: Run, layout: Callable[[], list[Keys]], keys: Keys) -> tuple[Outcome, Outcome]:
    with cluster_of(run, layout(), keys) as cluster:
        load = partial(cluster.load, f"--namesrv={cluster.namesrv}")
        return load("--producers=1", "--in-flight=256", "--consumers=1", rate=5_000), load(warmup=2)


def modes(run: Run) -> Iterator[Cell]:
    rounds = run.in_turn(*(partial(loads_of_mode, run, *layout) for layout in LAYOUTS.values()))
    for name, own in zip(LAYOUTS, rounds, strict=True):
        paced, peak = map(middle, zip(*own, strict=True))
        yield from row(MODES, name, {"msg/s": peak.rate, "msg/CPU-s": peak.per_cpu, "p99, ms": peak.send["p99"],
                                     "limit": peak.limit, "end to end: p50 / p99, ms": latency(paced)})


CASES = [
    Case("rocketmq/remoting", 550, partial(beside_rocketmq, REMOTING), RocketMQ.fetch),
    Case("rocketmq/grpc", 450, partial(beside_rocketmq, GRPC), RocketMQ.fetch),
    Case("modes", 270, modes),
]
