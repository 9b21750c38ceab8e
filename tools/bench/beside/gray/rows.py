"""The faults, and how one of them is measured."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path

from beside.brokers import until
from beside.cluster import cluster_in
from beside.gray.figures import SEND_TIMEOUT_SECONDS, Figures, figures_of
from beside.gray.group import ALL, FOLLOWER, LEADER, OTHER, Group
from beside.gray.producers import Producers
from beside.run import Run

Fault = Callable[[Group], None]
FROM_LEADER = [(LEADER, FOLLOWER), (LEADER, OTHER)]
TO_LEADER = [(FOLLOWER, LEADER), (OTHER, LEADER)]


@dataclass(frozen=True)
class Row:
    name: str
    # Begins with the measurement.
    fault: Fault | None = None
    # Begins before the measurement, so that the group has adapted to it.
    before: Fault | None = None
    seconds: int = 8
    rate: int = 45
    flush: str = "SYNC_FLUSH"
    stalls_writes: bool = False
    # It would disturb other rows.
    runs_alone: bool = False


def syncs(sync_ms: int, *replicas: int) -> Fault:
    return lambda group: group.slow_syncs(sync_ms, *replicas)


def kill(replica: int) -> Fault:
    return lambda group: group.kill(replica)


def stalls(*replicas: int) -> Fault:
    return lambda group: group.stall_disks(*replicas)


def loss(percent: int, *links: tuple[int, int]) -> Fault:
    return lambda group: group.lose_packets(percent, links)


def pauses(pause_ms: int, period_ms: int) -> Fault:
    return lambda group: group.pause_leader(pause_ms, period_ms)


ROWS = [
    Row("none"),
    Row("idle", rate=0, seconds=20),
    Row("starved", Group.starve, rate=300, seconds=20, runs_alone=True),
    Row("killed-leader", kill(LEADER), seconds=5),
    *(Row(f"syncs/leader/{ms}", syncs(ms, LEADER)) for ms in (50, 500, 2000)),
    Row("syncs/follower/2000", syncs(2000, FOLLOWER)),
    *(Row(f"syncs/all/{ms}", syncs(ms, *ALL)) for ms in (200, 500, 1000, 2000)),
    Row("restart/500", Group.restart_leader, syncs(500, *ALL), seconds=15),
    Row("restart/2000-async", Group.restart_leader, syncs(2000, *ALL), seconds=25, flush="ASYNC_FLUSH"),
    Row("graceful-stop/800", Group.stop_leader, syncs(800, *ALL), seconds=15),
    Row("transfer/1000", Group.transfer_leadership, syncs(1000, *ALL), seconds=15),
    Row("one-down/follower/500", syncs(500, FOLLOWER), kill(OTHER)),
    *(Row(f"one-down/leader/{ms}", syncs(ms, LEADER), kill(OTHER), seconds=20) for ms in (500, 1000)),
    Row("one-down/leader/2000-async", syncs(2000, LEADER), kill(OTHER), seconds=20, flush="ASYNC_FLUSH"),
    *(Row(f"slow-survivor/{ms}", kill(LEADER), syncs(ms, FOLLOWER), seconds=12) for ms in (200, 500, 1000)),
    Row("stalls/leader", stalls(LEADER), seconds=15),
    Row("stalls/all", stalls(*ALL), seconds=15),
    Row("stalls/all-with-writes", stalls(*ALL), seconds=15, stalls_writes=True),
    *(Row(f"loss/leader/{percent}", loss(percent, *FROM_LEADER, *TO_LEADER)) for percent in (5, 15, 30)),
    *(Row(f"loss/all/{percent}", loss(percent, *[(a, b) for a, b in permutations(ALL, 2)])) for percent in (5, 15, 30)),
    Row("cut/from-leader", loss(100, *FROM_LEADER)),
    Row("cut/to-leader", loss(100, *TO_LEADER)),
    Row("cut/to-one-follower", loss(100, (LEADER, FOLLOWER))),
    Row("cut/client-port", Group.cut_client_port, seconds=15),
    *(Row(f"pauses/{ms}-of-{period}", pauses(ms, period)) for ms, period in ((90, 100), (48, 50), (250, 300))),
    Row("hanging-leader", Group.hang_network_threads, seconds=15),
]


def measure(row: Row, programs: Path) -> Figures:
    with cluster_in(Run(programs, Path()), is_in_memory=True) as cluster:
        group = Group(cluster, {"flushDiskType": row.flush}, row.stalls_writes)
        producers = Producers(group.brokers, row.rate)
        time.sleep(1)
        if row.before:
            row.before(group)
            time.sleep(3)
        term, begin = group.term(), time.monotonic()
        if row.fault:
            row.fault(group)
        time.sleep(row.seconds)
        end, terms = time.monotonic(), group.term() - term
        # The last sends get their time, while the fault and the load go on.
        due = {number for number, at in producers.sent.copy().items() if begin <= at < end}
        while time.monotonic() < end + SEND_TIMEOUT_SECONDS and not due <= producers.acknowledged.copy().keys():
            time.sleep(0.1)
        producers.is_over.set()
        sent, acknowledged = producers.sent.copy(), producers.acknowledged.copy()
        group.heal()
        # The leader may change once more. The list makes a count of 0 a result.
        [lost] = until("the stored messages", lambda: [producers.lost(cluster.leader())], cluster.brokers)
        figures = figures_of(sent, acknowledged, begin, end) if row.rate else Figures()
        return figures._replace(terms=terms, lost=lost)
