"""Backlogs that have left memory, and sends beside other work, on volumes with 3,000 IOPS and 125 MiB/s."""

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from beside import volumes
from beside.backlog import Queue, consume, fill, from_volume, places_of, read_plainly
from beside.brokers import SET_READ_MODE, Connection
from beside.cluster import SYNCED, Cluster, cluster_in, group, master
from beside.processes import output_of
from beside.rocketmq import RocketMQ
from beside.run import Case, Cell, Run, beside, row
from beside.volumes import MIB

READS, SENDS, WRITES = "A backlog on a limited volume", "Sends on a limited volume", "What the leader's volume writes"
# The volume reads so many messages in about six seconds. Sends beside a reader must end before that.
MESSAGES = 600_000
SENDS_SECONDS_MAX = 3
# Taking a log out of memory holds its broker up.
KEYS = {**SYNCED, "raftElectionTimeoutMin": 1000, "raftElectionTimeoutMax": 2000}
# Source: RocketMQ `FIleReadaheadMode`, `LibC.MADV_RANDOM`.
NO_READ_AHEAD = {"READ_AHEAD_MODE": "1"}


@contextmanager
def group_on_volumes(run: Run, programs: Path, read_ahead_kib: int = 128) -> Iterator[Cluster]:
    with cluster_in(run, is_in_memory=True) as cluster:
        volumes.mount(cluster, 3, read_ahead_kib)
        cluster.start(group(), KEYS, [programs / "mqbroker"])
        yield cluster


def drain(cluster: Cluster, name: str, queues: Sequence[Queue], is_sparse: bool = False) -> Iterator[Cell]:
    """In turn with plain reads: of the records of a sparse queue, and otherwise of the log's beginning."""
    with cluster.steady_leader() as leader:
        beginning = [range(nth * MIB, (nth + 1) * MIB) for nth in range(cluster.run.size(250))]
        places = places_of(leader, queues[0]) if is_sparse else beginning
        reads = partial(consume, leader, queues, cluster.run.seconds), partial(read_plainly, leader, places)
        with volumes.limited(cluster):
            sides = cluster.run.in_turn(*(partial(from_volume, leader, read) for read in reads))
    ours, floor = ([one.rate() for one in side] for side in sides)
    yield from beside(READS, f"{name}: MiB/s", ours, "plain reads", floor)
    yield from row(READS, f"{name}: MiB/s", {
        "bytes read for each byte": [median(one.traffic.read_bytes / one.size for one in side) for side in sides],
        "reads/s": [median(one.traffic.reads / one.traffic.seconds for one in side) for side in sides]})


def many_topics(read_ahead_kib: int, run: Run, is_baseline: bool = False) -> Iterator[Cell]:
    programs = run.baseline if is_baseline and run.baseline else run.programs
    name = f"{programs.name if is_baseline else 'Trireme'}, read-ahead {read_ahead_kib} KiB"
    with group_on_volumes(run, programs, read_ahead_kib) as cluster:
        queues = fill(cluster, "COLD", 100, 4, MESSAGES)
        yield from drain(cluster, f"{name}, one queue of 400", queues[29:30], is_sparse=True)
        yield from drain(cluster, f"{name}, all 400 queues", queues)


def dense(run: Run, is_baseline: bool = False) -> Iterator[Cell]:
    programs = run.baseline if is_baseline and run.baseline else run.programs
    with group_on_volumes(run, programs) as cluster:
        for count, what in (1, "one queue"), (8, "eight queues"):
            queues = fill(cluster, f"DENSE{count}", 1, count, MESSAGES // 2)
            yield from drain(cluster, f"{programs.name if is_baseline else 'Trireme'}, one topic of {what}", queues)


def rocketmq(run: Run) -> Iterator[Cell]:
    with cluster_in(run, is_in_memory=True) as cluster:
        volumes.mount(cluster, 1)
        RocketMQ().start_with(cluster, master(), {})
        queues = fill(cluster, "COLD", 100, 4, MESSAGES)
        # The JVM compiles its pulls.
        consume(cluster.leader(), queues, 2 * run.seconds)
        yield from drain(cluster, "RocketMQ, read-ahead 128 KiB, one queue of 400", queues[29:30], is_sparse=True)
        with Connection(cluster.leader().port) as connection:
            connection.call(SET_READ_MODE, NO_READ_AHEAD)
        yield from drain(cluster, "RocketMQ, no read-ahead, one queue of 400", queues[29:30], is_sparse=True)


class Sends(NamedTuple):
    p99: float
    # Of the volume that read most, in MiB/s.
    read_rate: float


def sends_beside(cluster: Cluster, work: Callable[[], object] = lambda: None) -> Sends:
    for broker in cluster.brokers:
        if broker.is_running():
            volumes.evict(broker)
    with cluster.steady_leader(), volumes.limited(cluster), ThreadPoolExecutor(1) as thread:

        def send() -> Sends:
            with ExitStack() as stack:
                traffic = [stack.enter_context(volumes.traffic_of(broker)) for broker in cluster.brokers]
                outcome = cluster.load(rate=2_000, seconds=min(cluster.run.seconds, SENDS_SECONDS_MAX))
            return Sends(outcome.send["p99"], max(one.read_bytes / MIB / one.seconds for one in traffic))

        sending = thread.submit(send)
        work()
        return sending.result()


def round_of_sends(run: Run) -> dict[str, Sends]:
    with group_on_volumes(run, run.programs) as cluster:
        admin, seconds = run.programs / "mqadmin", SENDS_SECONDS_MAX + 1
        leader, follower = cluster.leader(), cluster.follower()
        follower.stop()
        queues = fill(cluster, "COLD", 100, 4, MESSAGES)

        def replay_sparsely() -> None:
            deadline = time.monotonic() + seconds
            for queue in queues[::17]:
                consume(leader, [queue], deadline - time.monotonic())

        found = {"a replica that copies the log": sends_beside(cluster, follower.start)}
        output_of(admin, "waitForReplica", "-b", f"127.0.0.1:{follower.port}")
        found["alone"] = sends_beside(cluster)
        found["a replay of one queue"] = sends_beside(cluster, replay_sparsely)
        found["a replay of all queues"] = sends_beside(cluster, partial(consume, leader, queues, seconds))
        backup = partial(output_of, admin, "backup", "-b", f"127.0.0.1:{leader.port}", "-d", cluster.directory / "copy")
        found["a backup"] = sends_beside(cluster, backup)
        # A start begins a pass of the scrub.
        cluster.kill_and_start()
        for broker in cluster.brokers:
            output_of(admin, "waitForReplica", "-b", f"127.0.0.1:{broker.port}")
        return found | {"the scrub": sends_beside(cluster)}


def sends(run: Run) -> Iterator[Cell]:
    rounds = [round_of_sends(run) for _ in range(run.rounds)]
    alone = [found.pop("alone").p99 for found in rounds]
    for work in rounds[0]:
        name = f"p99 of 2,000 msg/s beside {work}, ms"
        yield from beside(SENDS, name, [found[work].p99 for found in rounds], "the sends alone", alone)
        yield Cell(SENDS, name, "MiB/s read", median(found[work].read_rate for found in rounds))


def writes(run: Run) -> Iterator[Cell]:
    with group_on_volumes(run, run.programs) as cluster, cluster.steady_leader() as leader, volumes.limited(cluster):
        cluster.load(rate=500, warmup=0, seconds=1)
        for rate in 200, 2_000, 10_000, 40_000:
            with volumes.traffic_of(leader) as traffic:
                outcome = cluster.load(rate=rate, warmup=0)
                output_of("sync", "--file-system", leader.directory / "store")
            written = traffic.written_bytes / run.seconds
            yield from row(WRITES, f"{rate:,} msg/s offered", {
                "msg/s": outcome.rate, "writes/s": traffic.writes / run.seconds, "MiB/s": written / MIB,
                "times the bodies": written / (outcome.rate * 1024), "p99, ms": outcome.send["p99"]})


CASES = [
    Case("cold/topics", 45, partial(many_topics, 128)),
    Case("cold/read-ahead", 45, partial(many_topics, 4096)),
    Case("cold/dense", 50, dense),
    Case("cold/rocketmq", 70, rocketmq, RocketMQ.fetch),
    Case("cold/sends", 170, sends),
    Case("cold/writes", 30, writes),
] if volumes.ARE_POSSIBLE else []
BASELINE_CASES = [
    Case("baseline/cold/topics", 60, partial(many_topics, 128, is_baseline=True)),
    Case("baseline/cold/dense", 50, partial(dense, is_baseline=True)),
] if volumes.ARE_POSSIBLE else []
