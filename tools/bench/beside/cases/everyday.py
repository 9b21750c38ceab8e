"""The recommended cluster beside another build: its cost and latency far below the peak, its peak, and its failover."""

import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from statistics import median

from beside.brokers import until
from beside.cluster import cluster_in
from beside.generated import HOSTS, Generated, Variant
from beside.run import OTHER_BUILD, THIS_BUILD, Case, Cell, Figures, Run

RATES = [2_000, 10_000]
ONE_PRODUCER = ["--producers=1", "--in-flight=1024"]
BASELINE = "The recommended cluster beside another build"
# In each round.
KILLS = 7


def figures(run: Run, variant: Variant) -> Figures:
    found: Figures = {}
    with cluster_in(run) as cluster:
        generated = Generated(cluster, variant)
        for rate in RATES:
            outcome = generated.load(*ONE_PRODUCER, rate=run.size(rate), warmup=1)
            found[f"{rate:,} msg/s: CPU µs a message"] = 1e6 / outcome.per_cpu
        for place, host in ("the leader", HOSTS[0]), ("a follower", HOSTS[1]):
            generated.variant = replace(variant, entry=host)
            # The p99 of a low rate needs longer.
            for rate, seconds in (5_000, run.seconds), (200, 2 * run.seconds):
                outcome = generated.load(*ONE_PRODUCER, "--consumers=2", "--topic=PULLED", rate=run.size(rate),
                                         warmup=1, seconds=seconds)
                for kind, times in ("a send", outcome.send), ("end to end", outcome.end_to_end):
                    found |= {f"{rate:,} msg/s at {place}: {kind}, {name}, ms": times[name] for name in ("p50", "p99")}
        generated.variant = variant
        peak = generated.load("--consumers=2")
        return found | {"the peak: msg/s": peak.rate, "the peak: p99, ms": peak.send["p99"]}


def failover(run: Run, variant: Variant) -> Figures:
    """The median time from the leader's kill to the next acknowledgement, for a producer that sends to a follower."""
    with cluster_in(run) as cluster:
        generated = Generated(cluster, replace(variant, entry=HOSTS[1]))
        generated.admin("updateTopic", "-t", "BENCH")
        leader = cluster.servers[0]
        pauses = []

        def leads_again() -> bool:
            generated.admin("waitForReplica")
            generated.admin("transferLeader", "-i", "n0")
            return generated.is_ready()

        with generated.connect() as connection:
            send = partial(connection.send, "BENCH", 0, b"x" * 1024)
            for _ in range(run.size(KILLS)):
                for _ in range(300):
                    send()
                begin = time.monotonic()
                leader.process.kill()
                until("an acknowledgement", send, cluster.servers, 0)
                pauses.append(1e3 * (time.monotonic() - begin))
                leader.kill()
                leader.start()
                until("the preferred leader", leads_again, cluster.servers, 0.2)
        return {"from the leader's kill to an acknowledgement, ms": median(pauses)}


def compare(measure: Callable[[Run, Variant], Figures], run: Run) -> Iterator[Cell]:
    variants = {THIS_BUILD: Variant(), OTHER_BUILD: Variant(baseline_hosts=HOSTS)}
    return run.compare(BASELINE, {name: partial(measure, run, variant) for name, variant in variants.items()})


BASELINE_CASES = [
    Case("baseline/recommended/loads", 600, partial(compare, figures)),
    Case("baseline/recommended/failover", 150, partial(compare, failover)),
]
