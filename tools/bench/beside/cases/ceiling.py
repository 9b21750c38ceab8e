"""Estimates the highest rate of a Raft group on a machine with many cores, from the CPU time of its threads.

More cores give a broker more network threads, but any other thread runs on one core. So a group cannot take more
messages in a second than its busiest such thread can. The estimate ignores locks, the disk and the network.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

from beside.cluster import SYNCED, cluster_of, group
from beside.processes import thread_nanoseconds, threads_files
from beside.run import Case, Cell, Figures, Run

TABLE = "The ceiling of three synced replicas, estimated from thread times"
SHAPES = {"single messages": [], "batches of 32": ["--batch=32", "--in-flight=8"]}
# Source: broker/src/cli/broker_command.rs
NETWORK_THREAD = "network"


class ThreadCost(NamedTuple):
    """A thread's CPU time for one message."""

    cpu_us: float
    name: str


def busiest(threads: Sequence[ThreadCost]) -> ThreadCost:
    return max(thread for thread in threads if thread.name != NETWORK_THREAD)


def estimate(leader: Sequence[ThreadCost], followers: Sequence[ThreadCost]) -> Figures:
    leader_us = sum(thread.cpu_us for thread in leader)
    of_leader, of_followers = busiest(leader), busiest(followers)
    return {
        "the leader, CPU µs a message": leader_us,
        "its busiest thread": f"`{of_leader.name}`",
        "that thread, CPU µs a message": of_leader.cpu_us,
        "that thread, % of the leader": 100 * of_leader.cpu_us / leader_us,
        "a follower's busiest thread, CPU µs a message": of_followers.cpu_us,
        "estimated ceiling, msg/s": 1e6 / max(of_leader, of_followers).cpu_us,
    }


def figures(run: Run, shape: Sequence[str]) -> Figures:
    with cluster_of(run, group(), SYNCED) as cluster, cluster.steady_leader() as leader:
        # The first messages create the topic and its files.
        cluster.load(*shape, warmup=0, seconds=1)
        before = {broker: thread_nanoseconds(broker.process.pid) for broker in cluster.brokers}
        outcome = cluster.load(*shape, warmup=0)
        messages = outcome.rate * run.seconds
        costs = {}
        for broker in cluster.brokers:
            used = thread_nanoseconds(broker.process.pid) - before[broker]
            names = threads_files(broker.process.pid, "comm")
            costs[broker] = [ThreadCost(used[thread] / 1e3 / messages, name.strip()) for thread, name in names.items()]
    followers = [thread for broker, threads in costs.items() if broker is not leader for thread in threads]
    return {"measured here, msg/s": outcome.rate} | estimate(costs[leader], followers)


def measure(run: Run) -> Iterator[Cell]:
    return run.compare(TABLE, {name: partial(figures, run, shape) for name, shape in SHAPES.items()}, ratios=[])


CASES = [Case("ceiling", 85, measure)]
