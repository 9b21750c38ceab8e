"""Trireme beside RocketMQ, Kafka and NATS."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial

from beside.brokers import Refused
from beside.cluster import Cluster, Outcome, cluster_in
from beside.kafka import Kafka
from beside.nats import Nats
from beside.rocketmq import RocketMQ, Trireme
from beside.run import Case, Cell, Figures, Run, prefixed
from beside.steady import warm_up
from beside.system import Load, Mode, System

# Batches come last, because they fill the disk that the other warm-ups need.
SINGLE = {"single messages": Load()}
PACED = {"200 msg/s": Load(rate=200, has_consumer=True)}
BATCHES = {"batches": Load(is_batched=True)}

ONE_SERVER: dict[System, Mode] = {Trireme(): Mode(1, is_synced=True), RocketMQ(): Mode(1, is_synced=False)}
# RocketMQ's DLedger syncs after the ack, whatever flushDiskType says. Source: `DLedgerMmapFileStore.appendAsFollower`.
THREE_REPLICAS: dict[System, Mode] = dict.fromkeys([Trireme(), Nats(), Kafka()], Mode(3, is_synced=True))


def on_new_servers(run: Run, system: System, mode: Mode, load: Load) -> Outcome:
    with cluster_in(run) as cluster:
        system.start(cluster, mode)
        with system.loading(cluster, load) as once:
            return once()


def figures(system: System, name: str, load: Load, once: Callable[[], Outcome]) -> Figures:
    """A peer that refuses sends loses only this round."""
    try:
        outcome = once()
    except Refused as error:
        if system.name == Trireme.name:
            raise
        print(error, flush=True)
        return {f"{name}: limit": "refuses sends"}
    return prefixed(name, outcome.latency() if load.rate else outcome.throughput())


def compare(table: str, modes: dict[System, Mode], loads: dict[str, Load], run: Run) -> Iterator[Cell]:
    """A JVM is started and warmed up once, and idles during the others' turns. These get new servers for each turn."""
    with ExitStack() as servers:
        jvms: dict[System, Cluster] = {}
        for system, mode in modes.items():
            if system.is_jvm:
                jvms[system] = servers.enter_context(cluster_in(run))
                system.start(jvms[system], mode)
        for name, load in loads.items():
            with ExitStack() as clients:
                sides, warmups = {}, []
                for system, mode in modes.items():
                    once: Callable[[], Outcome] = partial(on_new_servers, run, system, mode, load)
                    if system.is_jvm:
                        once = clients.enter_context(system.loading(jvms[system], load))
                        warmups.append(Cell(table, f"{name}: warm-up", system.name, [warm_up(run, once)]))
                    sides[system.name] = partial(figures, system, name, load, once)
                yield from run.compare(table, sides)
                yield from warmups


CASES = [
    Case("one-server", 330, partial(compare, "One server with its defaults: Trireme syncs, RocketMQ does not",
                                    ONE_SERVER, SINGLE | BATCHES), fetches=[RocketMQ.fetch]),
    Case("three-replicas", 750, partial(compare, "Three synced replicas", THREE_REPLICAS, SINGLE | PACED | BATCHES),
         fetches=[Nats.fetch, Kafka.fetch]),
]
