"""The recommended cluster beside another build: its cost and latency far below the peak, its peak, and its failover."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

from beside.cases.peers import paced
from beside.cases.secured import failover_ms
from beside.cluster import cluster_in
from beside.generated import HOSTS, Generated, Variant
from beside.run import Case, Cell, Run, beside

RATES = [2_000, 10_000]
ONE_PRODUCER = ["--producers=1", "--in-flight=1024"]
BASELINE = "The recommended cluster beside another build"


def figures(run: Run, variant: Variant) -> dict[str, float]:
    found = {}
    with cluster_in(run) as cluster:
        generated = Generated(cluster, variant)
        for rate in RATES:
            outcome = generated.load(*ONE_PRODUCER, rate=run.size(rate), warmup=1)
            found[f"{rate:,} msg/s: CPU µs a message"] = 1e6 / outcome.per_cpu
        for place, host in ("the leader", HOSTS[0]), ("a follower", HOSTS[1]):
            generated.variant = replace(variant, entry=host)
            for rate in 5_000, 200:
                outcome = generated.load(*ONE_PRODUCER, "--consumers=2", "--topic=PULLED", rate=run.size(rate),
                                         warmup=1, seconds=paced(run, 1, rate).seconds)
                for kind, times in ("a send", outcome.send), ("end to end", outcome.end_to_end):
                    found |= {f"{rate:,} msg/s at {place}: {kind}, {name}, ms": times[name] for name in ("p50", "p99")}
        generated.variant = variant
        peak = generated.load("--consumers=2")
        return found | {"the peak: msg/s": peak.rate, "the peak: p99, ms": peak.send["p99"]}


def compare(measure: Callable[[Run, Variant], dict[str, float]], run: Run) -> Iterator[Cell]:
    assert run.baseline
    ours, theirs = run.in_turn(*(partial(measure, run, Variant(baseline_hosts=hosts)) for hosts in ([], HOSTS)))
    for name in ours[0]:
        yield from beside(BASELINE, name, [one[name] for one in ours], run.baseline.name, [one[name] for one in theirs])


def failover(run: Run, variant: Variant) -> dict[str, float]:
    return {"from the leader's kill to an acknowledgement, ms": failover_ms(run, replace(variant, entry=HOSTS[1]))}


BASELINE_CASES = [
    Case("baseline/recommended/loads", 360, partial(compare, figures)),
    Case("baseline/recommended/failover", 90, partial(compare, failover)),
]
