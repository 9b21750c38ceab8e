"""The latency of three synced replicas beside its floor, and the stages in which it is spent."""

import http.client
import json
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from statistics import median

from beside.brokers import Keys
from beside.cases.peers import END_TO_END, RATES, paced
from beside.cluster import METRICS, SYNCED, Cluster, Outcome, cluster_of, group
from beside.processes import output_of
from beside.rocketmq import Trireme
from beside.run import Case, Cell, Run, beside
from beside.system import Load

FLOOR = "Beside the floor: three synced replicas, from producer to consumer"
STAGES = "The leader's stages: the mean / the bound of the p99, ms"
KEYS = {**SYNCED, "metricsExporterType": "PROM", "metricsPromExporterHost": "127.0.0.1"}


def bare(cluster: Cluster, load: Load) -> Outcome:
    run, file = cluster.run, cluster.directory / "floor.json"
    output_of(run.programs / "mqbench", "floor", f"--directory={cluster.directory}", f"--rate={load.rate}",
              f"--warmup={run.warmup(load.warmup)}", f"--seconds={load.seconds}", f"--json={file}")
    return Outcome.of(json.loads(file.read_text()), "server", load.rate)


def histograms_in(page: str) -> dict[str, Counter[str]]:
    """For each stage the count of each bucket by its bound, and under "sum" the microseconds."""
    stages: dict[str, Counter[str]] = {}
    for kind, text, value in re.findall(r"(?m)^rocketmq_raft_stage_seconds_(sum|bucket)\{(.*)\} (\S+)", page):
        labels = dict(re.findall(r'(\w+)="(.*?)"', text))
        histogram = stages.setdefault(labels["stage"], Counter())
        histogram[labels.get("le", kind)] = round(float(value) * (1e6 if kind == "sum" else 1))
    return stages


def histograms_of(port: int) -> dict[str, Counter[str]]:
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as broker:
        broker.request("GET", "/metrics")
        return histograms_in(broker.getresponse().read().decode())


def mean_and_p99(histogram: Counter[str]) -> list[float | str]:
    count = histogram["+Inf"]
    bound = min(float(bound) for bound, within in histogram.items() if bound != "sum" and within >= 0.99 * count)
    return [histogram["sum"] / 1e3 / count, f"{bound * 1e3:g}"]


def measure(run: Run) -> Iterator[Cell]:
    layout: list[Keys] = [{**own, "metricsPromExporterPort": int(str(own["listenPort"])) + METRICS} for own in group()]
    with cluster_of(run, layout, KEYS) as cluster, cluster.steady_leader() as leader:
        for rate in RATES:
            load, port = paced(run, 1, rate), leader.port + METRICS
            before = histograms_of(port)
            rounds = run.in_turn(partial(Trireme().load, cluster, load), partial(bare, cluster, load))
            medians = []
            for name in "p50", "p99":
                ours, least = ([outcome.end_to_end[name] for outcome in side] for side in rounds)
                title = f"{rate:,} msg/s: {name}, ms"
                yield from beside(FLOOR, title, ours, "the floor", least)
                yield Cell(FLOOR, title, "limit", [min(side, key=lambda one: one.rate).limit for side in rounds])
                medians.append(median(least))
            yield Cell(END_TO_END, f"three replicas, synced: {rate:,} msg/s", "the floor", medians)
            for stage, after in histograms_of(port).items():
                yield Cell(STAGES, f"{rate:,} msg/s", f"`{stage}`", mean_and_p99(after - before[stage]))


CASES = [Case("floor", 115, measure)]
