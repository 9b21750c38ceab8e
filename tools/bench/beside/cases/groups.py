"""A Raft group of three with SYNC_FLUSH: what it costs, and how long a failover of RocketMQ's DLedger takes."""

import re
import time
from collections import Counter
from collections.abc import Iterator
from statistics import median

from beside.brokers import Broker, taker
from beside.cluster import EXPIRING, SYNCED, Cluster, cluster_in, cluster_of, group
from beside.processes import threads_files
from beside.rocketmq import RocketMQ
from beside.run import Case, Cell, Run, row

COST = "What a group costs"
THREADS = "Threads at the peak: % of the CPU time of the group"
FAILOVER = "Failover: the time without an acknowledgement, ms"


def sleeps(cluster: Cluster) -> int:
    """How often the threads of all replicas have gone to sleep. A thread that has ended no longer counts."""
    statuses = (text for broker in cluster.brokers for text in threads_files(broker.process.pid, "status").values())
    return sum(int(count) for text in statuses for count in re.findall(r"\nvoluntary_ctxt_switches:\s+(\d+)", text))


def thread_nanoseconds(cluster: Cluster, leader: Broker) -> Counter[str]:
    """The CPU time so far, by the role of the replica and the name of the thread."""
    used: Counter[str] = Counter()
    for broker in cluster.brokers:
        names, times = (threads_files(broker.process.pid, file) for file in ("comm", "schedstat"))
        for thread in names.keys() & times.keys():
            role = "the leader" if broker is leader else "both followers"
            used[f"{role}: {names[thread].strip()}"] += int(times[thread].split()[0])
    return used


def threads_at_peak(cluster: Cluster) -> Iterator[Cell]:
    with cluster.steady_leader() as leader:
        before = thread_nanoseconds(cluster, leader)
        cluster.load(warmup=0)
        used = thread_nanoseconds(cluster, leader) - before
    for role in "the leader", "both followers":
        yield from row(THREADS, role, {f"`{name}`": round(100 * used[f"{role}: {name}"] / used.total())
                                       for name in ("raft-log", "raft-flush", "network")})


def cost(run: Run) -> Iterator[Cell]:
    with cluster_of(run, group(), SYNCED) as cluster:
        time.sleep(2)
        before = sleeps(cluster)
        time.sleep(run.seconds)
        yield Cell(COST, "idle", "wake-ups a second", (sleeps(cluster) - before) / run.seconds)
    with cluster_of(run, group(), {**SYNCED, **EXPIRING}) as cluster:
        # Until retention has begun.
        cluster.load()
        yield from threads_at_peak(cluster)
        loads = {"one message at a time": (["--producers=1", "--in-flight=1"], 0),
                 "10,000 msg/s, four consumers": (["--consumers=4"], 10_000)}
        for name, (shape, rate) in loads.items():
            before = sleeps(cluster)
            outcome = cluster.load(*shape, rate=rate, warmup=0)
            each = (sleeps(cluster) - before) / (outcome.rate * run.seconds)
            yield from row(COST, name, {"p99, ms": outcome.send["p99"], "CPU µs a message": 1e6 / outcome.per_cpu,
                                        "thread sleeps a message": each, "limit": outcome.limit})


def dledger(run: Run) -> Iterator[Cell]:
    with cluster_in(run, is_in_memory=True) as cluster:
        RocketMQ().start_with(cluster, group(), {})
        silences = []
        for number in range(run.rounds):
            if number:
                # The kill meets a group of three again.
                next(broker for broker in cluster.brokers if not broker.is_running()).start()
                time.sleep(15)
            killed = cluster.leader()
            killed.kill()
            begin = time.monotonic()
            taker(cluster.brokers)
            silences.append(1e3 * (time.monotonic() - begin))
    yield from row(FAILOVER, "the leader of RocketMQ's DLedger is killed, without load",
                   {"times": len(silences), "median": median(silences), "longest": max(silences)})


CASES = [
    Case("group-cost", 30, cost),
    Case("failover/dledger", 85, dledger, RocketMQ.fetch),
]
