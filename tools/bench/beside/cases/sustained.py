"""One server at half its own peak for ten minutes, with consumers, while its segments roll and expire."""

import os
from collections.abc import Iterator
from functools import partial
from statistics import median

from beside.brokers import Broker
from beside.cases.peers import ONE_SERVER
from beside.cluster import SYNCED, cluster_in, master
from beside.results import SERIES
from beside.rocketmq import RocketMQ, Trireme
from beside.run import Case, Cell, Run
from beside.steady import warm_up

TABLE = "Ten minutes at half of each server's own peak: the median and the range of all seconds"
SECONDS = 600
CONSUMERS = "--consumers=2"
# The peak is the median of so many loads.
PEAK_LOADS = 3
# The default of both brokers.
SEGMENT_BYTES = 1 << 30
# A segment expires as soon as it is full, at any hour.
EXPIRING = {"fileReservedTime": 0, "deleteWhen": ";".join(f"{hour:02}" for hour in range(24))}


def deleted_segments(broker: Broker) -> int:
    """A segment is named after its offset in the commit log."""
    names = os.listdir(broker.directory / "store/commitlog")
    return min(int(name) for name in names if name.isdigit()) // SEGMENT_BYTES


def sustain(run: Run, system: Trireme, is_synced: bool) -> Iterator[Cell]:
    with cluster_in(run) as cluster:
        system.start_with(cluster, master(), EXPIRING | (SYNCED if is_synced else {}))
        at_peak = partial(cluster.load, CONSUMERS)
        warmup = warm_up(run, at_peak) if system.is_jvm else None
        rate = round(median(at_peak().rate for _ in range(run.size(PEAK_LOADS))) / 2)
        deleted_before = deleted_segments(cluster.brokers[0])
        results, _ = cluster.raw_load(CONSUMERS, rate=rate, warmup=2, seconds=run.size(SECONDS))
        deleted = deleted_segments(cluster.brokers[0]) - deleted_before
    if not deleted and not run.is_smoke:
        raise RuntimeError(f"{system.name} deleted no segment in {SECONDS} s at {rate} msg/s. Check its retention keys")

    seconds, counts = results["series"], results["counts"]
    series = {
        "acknowledged, msg/s": [second["acknowledged_per_second"] for second in seconds],
        "p99 of a send, ms": [second["send"]["p99_us"] / 1e3 for second in seconds],
        "p99 end to end, ms": [second["end_to_end"]["p99_us"] / 1e3 for second in seconds],
    }
    totals = {
        "p99 of all sends, ms": results["send"]["p99_us"] / 1e3,
        "segments deleted": deleted,
        "sends without an ack": counts["refused"] + counts["unanswered"] + counts["never_sent"],
        "acknowledged, but not received": max(0, counts["sent"] - counts["received"]),
    }
    yield Cell(TABLE, "offered, msg/s", system.name, [rate])
    for name, values in series.items():
        yield Cell(SERIES, name, f"{system.name}, {'synced' if is_synced else 'not synced'}", values)
        # A second without a message has no latency.
        yield Cell(TABLE, name, system.name, [value for value in values if value or not name.endswith("ms")])
    yield from (Cell(TABLE, name, system.name, [total]) for name, total in totals.items())
    if warmup:
        yield Cell(TABLE, "warm-up", system.name, [warmup])


def measure(run: Run) -> Iterator[Cell]:
    for system, mode in ONE_SERVER.items():
        assert isinstance(system, Trireme)
        yield from sustain(run, system, mode.is_synced)


CASES = [Case("sustained", 1380, measure, fetches=[RocketMQ.fetch])]
