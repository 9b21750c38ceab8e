"""What one operation of each feature costs a synced master, three synced replicas, and RocketMQ with its defaults."""

import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from beside.brokers import Keys
from beside.cluster import SYNCED, Cluster, cluster_in, group, master
from beside.features.loads import KEYS, LOADS, Load
from beside.features.session import QUEUES, Session
from beside.processes import exact_cpu_seconds, thread_nanoseconds
from beside.rocketmq import RocketMQ
from beside.run import Cell, Run
from beside.steady import COMPILERS

TABLE = "Each feature through remoting: the brokers' CPU time / the wall time of one operation, µs"
BASELINE = "Each feature through remoting, beside another build: the CPU time / the wall time"
LAYOUTS = {"a master": master, "three replicas": group}
# A JVM gets all loads so often before they count.
WARMUPS = 2
# From its first transaction on, this thread of RocketMQ 5.5.0 spins (apache/rocketmq#10966). So that load comes last.
SPINNING, LAST_LOAD = "TransactionalOp", "a transaction"


class Cost(NamedTuple):
    cpu_us: float
    wall_us: float

    def over(self, other: "Cost") -> list[float]:
        return [self.cpu_us / other.cpu_us, self.wall_us / other.wall_us]


def working_seconds(cluster: Cluster) -> float:
    """The CPU time of the brokers so far, without the threads that serve no request."""
    others = (thread_nanoseconds(server.process.pid, [*COMPILERS, SPINNING]) for server in cluster.servers)
    return exact_cpu_seconds(cluster.servers) - sum(one.total() for one in others) / 1e9


def cost_of(cluster: Cluster, session: Session, load: Load) -> Cost:
    # Each queue needs a message.
    count = max(cluster.run.size(load.operations), QUEUES)
    work = load.prepare(session, count)
    before, begin = working_seconds(cluster), time.perf_counter()
    work()
    seconds, used = time.perf_counter() - begin, working_seconds(cluster) - before
    # An idle broker may use no time at all.
    return Cost(max(used, 1e-9) * 1e6 / count, seconds * 1e6 / count)


def cheapest(cluster: Cluster, session: Session, name: str, rounds: int) -> Cost:
    """The rounds of a load follow each other, so that it pays for the work that it leaves."""
    try:
        costs = [cost_of(cluster, session, LOADS[name]) for _ in range(rounds)]
    except (OSError, RuntimeError) as error:
        raise RuntimeError(f"{name}: {error}") from error
    return Cost(min(one.cpu_us for one in costs), min(one.wall_us for one in costs))


def costs_of(run: Run, start: Callable[[Cluster], None], warmups: int = 0) -> dict[str, Cost]:
    with cluster_in(run) as cluster:
        start(cluster)
        with cluster.steady_leader() as leader, Session(leader) as session:
            costs: dict[str, Cost] = {}
            for names in [name for name in LOADS if name != LAST_LOAD], [LAST_LOAD]:
                for name in names * warmups:
                    cheapest(cluster, session, name, 1)
                costs |= {name: cheapest(cluster, session, name, run.rounds) for name in names}
            return costs


def start_trireme(build: Path, layout: Callable[[], list[Keys]], cluster: Cluster) -> None:
    cluster.start(layout(), {**KEYS, **SYNCED}, [build / "mqbroker"])


def start_rocketmq(cluster: Cluster) -> None:
    RocketMQ().start_with(cluster, master(), {**KEYS, "timerWheelEnable": "true"})


def measure(run: Run) -> Iterator[Cell]:
    def of_build(build: Path) -> dict[str, dict[str, Cost]]:
        return {kind: costs_of(run, partial(start_trireme, build, layout)) for kind, layout in LAYOUTS.items()}

    ours, others = of_build(run.programs), of_build(run.baseline) if run.baseline else {}
    rocketmq = costs_of(run, start_rocketmq, 0 if run.is_smoke else WARMUPS)
    for name in LOADS:
        yield from (Cell(TABLE, name, kind, list(costs[name])) for kind, costs in ours.items())
        yield Cell(TABLE, name, "RocketMQ, unsynced", list(rocketmq[name]))
        for kind, costs in ours.items():
            yield Cell(TABLE, name, f"{kind} ÷ RocketMQ", costs[name].over(rocketmq[name]))
        for kind, costs in others.items():
            yield Cell(BASELINE, name, f"{kind} of the other build, µs", list(costs[name]))
            yield Cell(BASELINE, name, f"{kind} ÷ that", ours[kind][name].over(costs[name]))
