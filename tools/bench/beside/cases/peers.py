"""Trireme beside RocketMQ, Kafka and NATS."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

from beside.brokers import Refused
from beside.cluster import Cluster, Outcome, cluster_in
from beside.kafka import Kafka
from beside.nats import Nats
from beside.results import MODES, PEAK, UNSTEADY, number
from beside.rocketmq import RocketMQ, Trireme
from beside.run import Case, Cell, Run, Value
from beside.steady import jvm_seconds, when_steady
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


def attempt(system: System, cluster: Cluster, load: Load) -> Outcome | str:
    """Returns the reason if a peer has no outcome."""
    if system.is_jvm:
        load = replace(load, seconds=jvm_seconds(cluster.run))
    try:
        with system.loading(cluster, load) as once:
            return (when_steady(cluster.run, once) or UNSTEADY) if system.is_jvm else once()
    except Refused as error:
        if system.name == Trireme.name:
            raise
        print(error, flush=True)
        return "refuses sends"


def paced(run: Run, warmup: int, rate: int) -> Load:
    """The p99 of a low rate needs longer."""
    return Load(warmup, run.seconds * (2 if rate < 1000 and not run.is_smoke else 1), rate=rate, has_consumer=True)


def latency(outcome: Outcome | str) -> Value:
    if isinstance(outcome, str):
        return outcome
    if outcome.limit != "rate":
        return f"only {number(outcome.rate)} msg/s, {outcome.limit}"
    return [outcome.end_to_end["p50"], outcome.end_to_end["p99"]] if outcome.end_to_end["p50"] else "delivers nothing"


def measure(system: System, title: str, mode: Mode, run: Run) -> Iterator[Cell]:
    def cells(table: str, *outcomes: Outcome | str) -> Iterator[Cell]:
        for name, figure in FIGURES.items():
            values = [outcome if isinstance(outcome, str) else figure(outcome) for outcome in outcomes]
            yield Cell(table, f"{title}: {name}", system.name, values)

    with cluster_in(run) as cluster:
        system.start(cluster, mode)
        single = attempt(system, cluster, Load(3, run.seconds))

        def later(load: Load) -> Outcome | str:
            return UNSTEADY if single == UNSTEADY else attempt(system, cluster, load)

        yield from cells(PEAK, single, later(Load(2, run.seconds, is_batched=True)))
        if mode.servers > 1:
            yield from cells(BELOW, later(Load(2, run.seconds, rate=10_000)))
            for rate in RATES:
                outcome = later(paced(run, 2, rate))
                yield Cell(END_TO_END, f"{title}: {rate:,} msg/s", system.name, latency(outcome))


def cases() -> Iterator[Case]:
    for title, mode in MODES.items():
        for system in SYSTEMS:
            # DLedger syncs later, whatever flushDiskType says. Source: DLedger `DLedgerMmapFileStore.appendAsFollower`.
            if system.name == RocketMQ.name and mode == Mode(3, True):
                continue
            seconds = {"RocketMQ": (200, 350), "Kafka": (300, 450)}.get(system.name, (17, 50))
            name = f"peers/{'one' if mode.servers == 1 else 'three'}{'-synced' * mode.is_synced}/{system.name.lower()}"
            yield Case(name, seconds[mode.servers > 1], partial(measure, system, title, mode), system.fetch,
                       takes_turns=True)


CASES = list(cases())
