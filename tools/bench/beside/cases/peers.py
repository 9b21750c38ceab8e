"""Trireme beside RocketMQ, Kafka and NATS."""

from collections.abc import Callable, Iterator
from functools import partial

from beside.brokers import Refused
from beside.cluster import Cluster, Outcome, cluster_in
from beside.kafka import Kafka
from beside.nats import Nats
from beside.results import MODES, PEAK, number
from beside.rocketmq import RocketMQ, Trireme
from beside.run import Case, Cell, Run, Value
from beside.system import Load, Mode, System

BELOW = "Below the peak: 10,000 msg/s offered"
END_TO_END = "From producer to consumer: p50 / p99, ms"
# The higher one warms the consumer's path up.
RATES = [5_000, 200]
SYSTEMS: list[System] = [Trireme(), RocketMQ(), Kafka(), Nats()]
FIGURES: dict[str, Callable[[Outcome], float | str]] = {
    "msg/s": lambda outcome: outcome.rate,
    "msg/CPU-s": lambda outcome: outcome.per_cpu,
    "p99, ms": lambda outcome: outcome.send["p99"],
    "limit": lambda outcome: outcome.limit,
}


def attempt(system: System, cluster: Cluster, load: Load) -> Outcome | None:
    """That a peer refuses a load is a result."""
    try:
        return system.load(cluster, load)
    except Refused as error:
        if system.name == Trireme.name:
            raise
        print(error, flush=True)
        return None


def paced(run: Run, warmup: int, rate: int) -> Load:
    """The p99 of a low rate needs longer."""
    return Load(warmup, run.seconds * (2 if rate < 1000 and not run.is_smoke else 1), rate=rate, has_consumer=True)


def latency(outcome: Outcome | None) -> Value:
    if not outcome:
        return "refuses sends"
    if outcome.limit != "rate":
        return f"only {number(outcome.rate)} msg/s, {outcome.limit}"
    return [outcome.end_to_end["p50"], outcome.end_to_end["p99"]] if outcome.end_to_end["p50"] else "delivers nothing"


def measure(system: System, title: str, mode: Mode, run: Run) -> Iterator[Cell]:
    def cells(table: str, *outcomes: Outcome | None) -> Iterator[Cell]:
        for name, figure in FIGURES.items():
            values = [figure(outcome) if outcome else "refuses sends" for outcome in outcomes]
            yield Cell(table, f"{title}: {name}", system.name, values)

    with cluster_in(run) as cluster:
        system.start(cluster, mode)
        # Later loads take other ways through a server, and find most of it warm.
        again = max(2, system.warmup // 4)
        single = attempt(system, cluster, Load(system.warmup, run.seconds))
        yield from cells(PEAK, single, attempt(system, cluster, Load(again, run.seconds, is_batched=True)))
        if mode.servers > 1:
            yield from cells(BELOW, attempt(system, cluster, Load(2, run.seconds, rate=10_000)))
            for rate in RATES:
                outcome = attempt(system, cluster, paced(run, again if rate == RATES[0] else 2, rate))
                yield Cell(END_TO_END, f"{title}: {rate:,} msg/s", system.name, latency(outcome))


def cases() -> Iterator[Case]:
    for title, mode in MODES.items():
        for system in SYSTEMS:
            # DLedger syncs later, whatever flushDiskType says. Source: DLedger `DLedgerMmapFileStore.appendAsFollower`.
            if system.name == RocketMQ.name and mode == Mode(3, True):
                continue
            seconds = {"Trireme": (17, 47), "NATS": (17, 50), "RocketMQ": (80, 140), "Kafka": (85, 170)}[system.name]
            name = f"peers/{'one' if mode.servers == 1 else 'three'}{'-synced' * mode.is_synced}/{system.name.lower()}"
            yield Case(name, seconds[mode.servers > 1], partial(measure, system, title, mode), system.fetch)


CASES = list(cases())
