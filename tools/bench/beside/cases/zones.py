"""Three synced replicas in different zones: senders beside those of NATS, and sends beside bulk reads."""

import http.client
import itertools
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from beside.brokers import Broker
from beside.cluster import SYNCED, Cluster, Outcome, cluster_in, group, number_in
from beside.nats import Nats
from beside.processes import output_of
from beside.rocketmq import Trireme
from beside.run import Case, Cell, Run, beside, row
from beside.system import Load, Mode, System
from beside.zones import ARE_POSSIBLE, Zones

SENDERS, SENDS = "Across zones: senders that wait", "Across zones: p99 of 2,000 msg/s, ms"
REPLAYS = "Across zones: a replay, Mbit/s"
ROUND_TRIP_MS, CARD_MBIT, SYNC_MS, SLOW_SYNC_MS = 2, 400, 1, 20
# The backlog has 640 MB, which the card sends in 13 s. Sends beside a catch-up must end before that.
BACKLOG_MESSAGES, BACKLOG_BODY_BYTES = 40_000, 16_000
WARMUP_SECONDS, SECONDS_MAX = 4, 8
METRICS_PORT = 5557
KEYS = {**SYNCED, "mappedFileSizeCommitLog": 64 << 20, "metricsExporterType": "PROM",
        "metricsPromExporterPort": METRICS_PORT}


def round_of_senders(system: System, run: Run) -> dict[tuple[int, int], Outcome]:
    with cluster_in(run, is_in_memory=True) as cluster:
        zones, found = Zones(cluster), {}
        system.start(cluster, Mode(3, is_synced=True))
        for round_trip_ms, count in itertools.product((2, 10), (1, 8, 64, 256)):
            zones.set_network(round_trip_ms)
            with system.loading(cluster, Load(1, run.seconds, senders=count)) as measure:
                found[round_trip_ms, count] = measure()
        return found


def senders(run: Run) -> Iterator[Cell]:
    sides = run.in_turn(partial(round_of_senders, Trireme(), run), partial(round_of_senders, Nats(), run))
    for round_trip_ms, count in sides[0][0]:
        name = f"{round_trip_ms} ms, {count} sender{'s' * (count > 1)}"
        ours, theirs = ([found[round_trip_ms, count] for found in side] for side in sides)
        percentile = "p99" if count > 1 else "p50"
        yield from beside(SENDERS, f"{name}: msg/s", [one.rate for one in ours],
                          Nats.name, [one.rate for one in theirs])
        yield from beside(SENDERS, f"{name}: {percentile}, ms", [one.send[percentile] for one in ours],
                          Nats.name, [one.send[percentile] for one in theirs])


@contextmanager
def group_in_zones(run: Run, programs: Path) -> Iterator[tuple[Cluster, Zones]]:
    with cluster_in(run, is_in_memory=True) as cluster:
        zones = Zones(cluster)
        cluster.start(group(cluster.hosts), KEYS, zones.with_slow_syncs(programs / "mqbroker", SYNC_MS))
        yield cluster, zones


def fill(cluster: Cluster) -> None:
    left: float = cluster.run.size(BACKLOG_MESSAGES)
    while left > 0:
        left -= cluster.load("--topic=BACKLOG", f"--size={BACKLOG_BODY_BYTES}", rate=5_000, warmup=0, seconds=1).rate


def replay(cluster: Cluster, consumers: int = 8) -> float:
    """Returns the Mbit/s of the bodies."""
    outcome = cluster.line("pull", "--topic=BACKLOG", f"--connections={consumers}", warmup=WARMUP_SECONDS - 1,
                           seconds=min(cluster.run.seconds, SECONDS_MAX))
    return outcome.rate * BACKLOG_BODY_BYTES * 8 / 1e6


def term_of(broker: Broker) -> float:
    with closing(http.client.HTTPConnection(broker.address, METRICS_PORT)) as exporter:
        exporter.request("GET", "/metrics")
        return number_in(exporter.getresponse().read().decode(), r"\nrocketmq_raft_term\S* (\d+)")


class Sends(NamedTuple):
    outcome: Outcome
    elections: float
    replay_mbit: float


def sends_beside(cluster: Cluster, work: Callable[[], float | None] = lambda: None) -> Sends:
    """The work begins a second after the sends."""
    term = term_of(cluster.leader())
    with ThreadPoolExecutor(1) as thread:
        sending = thread.submit(cluster.load, "--consumers=1", rate=2_000, warmup=WARMUP_SECONDS,
                                seconds=min(cluster.run.seconds, SECONDS_MAX), may_fail=True)
        time.sleep(cluster.run.warmup(1))
        replay_mbit = work() or 0
    return Sends(sending.result(), term_of(cluster.leader()) - term, replay_mbit)


def round_of_sends(run: Run) -> dict[str, Sends]:
    with group_in_zones(run, run.programs) as (cluster, zones):
        follower = cluster.follower()
        follower.kill()
        fill(cluster)
        zones.set_network(ROUND_TRIP_MS, CARD_MBIT)
        found = {"alone": sends_beside(cluster), "beside a catch-up": sends_beside(cluster, follower.start)}
        zones.set_network()
        output_of(run.programs / "mqadmin", "waitForReplica", "-b", f"{follower.address}:{follower.port}")
        zones.set_network(ROUND_TRIP_MS, CARD_MBIT)
        for consumers in 8, 32, 64:
            found[f"beside {consumers} consumers"] = sends_beside(cluster, partial(replay, cluster, consumers))
        return found


def sends(run: Run) -> Iterator[Cell]:
    rounds = [round_of_sends(run) for _ in range(run.rounds)]
    alone = [found["alone"].outcome.send["p99"] for found in rounds]
    for name in rounds[0]:
        own = [found[name] for found in rounds]
        yield from beside(SENDS, name, [one.outcome.send["p99"] for one in own], "the sends alone", alone)
        yield from row(SENDS, name, {"msg/s": median(one.outcome.rate for one in own),
                                     "failed sends": sum(one.outcome.failed for one in own),
                                     "elections": sum(one.elections for one in own)})
        if mbit := median(one.replay_mbit for one in own):
            yield Cell(SENDS, name, "the replay's share of the card", mbit / CARD_MBIT)


def round_of_replays(run: Run, programs: Path) -> dict[str, float]:
    with group_in_zones(run, programs) as (cluster, zones):

        def replay_with_slow_syncs() -> float:
            zones.set_sync(SLOW_SYNC_MS)
            return replay(cluster)

        fill(cluster)
        zones.set_network(ROUND_TRIP_MS, CARD_MBIT)
        found = {"without sends": replay(cluster)}
        zones.set_network(ROUND_TRIP_MS)
        found["beside sends, on an unlimited card"] = sends_beside(cluster, partial(replay, cluster)).replay_mbit
        zones.set_network(ROUND_TRIP_MS, CARD_MBIT)
        return found | {"beside sends with slow syncs": sends_beside(cluster, replay_with_slow_syncs).replay_mbit}


def replays(run: Run) -> Iterator[Cell]:
    assert run.baseline
    sides = run.in_turn(partial(round_of_replays, run, run.programs), partial(round_of_replays, run, run.baseline))
    for name in sides[0][0]:
        ours, theirs = ([found[name] for found in side] for side in sides)
        yield from beside(REPLAYS, name, ours, run.baseline.name, theirs)


CASES = [
    Case("zones/distance", 320, senders, Nats().fetch),
    Case("zones/busy-leader", 190, sends),
] if ARE_POSSIBLE else []
BASELINE_CASES = [Case("baseline/zones/replays", 240, replays)] if ARE_POSSIBLE else []
