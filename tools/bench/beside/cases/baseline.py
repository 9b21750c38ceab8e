"""These programs beside those of another build, in turn. The same generators load both."""

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from beside.brokers import Keys
from beside.cases import everyday
from beside.cluster import SYNCED, Cluster, Outcome, cluster_in, group, master, number_in
from beside.processes import output_of
from beside.run import Case, Cell, Figures, Run, prefixed

TABLE = "Beside another build"
LITE_KEYS = {"enableLmq": "true", "enableMultiDispatch": "true", "maxLiteSubscriptionCount": 10_000_000,
             "liteSubscriptionCheckTimeoutMills": 86_400_000}
Loads = Callable[[Cluster], dict[str, Outcome]]


def sends(cluster: Cluster) -> dict[str, Outcome]:
    return {"send": cluster.line("send", "--connections=16", "--in-flight=16"), "pull": cluster.line("pull"),
            "gRPC send": cluster.line("grpc", "send", "--topic=GRPC")}


def peaks(cluster: Cluster) -> dict[str, Outcome]:
    return {"single sends": cluster.load("--topic=BENCH"), "a backlog in memory": cluster.line("pull"),
            "batches": cluster.load("--batch=32", "--in-flight=8"),
            "sends with a consumer at the end": cluster.load("--topic=END", "--consumers=1")}


def receives(cluster: Cluster) -> dict[str, Outcome]:
    """Each message is acknowledged."""
    cluster.line("send", "--connections=16", "--in-flight=16", warmup=0, seconds=2)
    pop = cluster.line("pop", "--broker-name=bench")
    # The backlog must outlast the consumers.
    cluster.line("grpc", "send", "--topic=GRPC", "--in-flight=16", "--size=256", seconds=2 * cluster.run.seconds)
    grpc = cluster.line("grpc", "receive", "--topic=GRPC")
    text = output_of(*cluster.mqbench("lite", f"--topics={cluster.run.size(20_000)}", "--backlog=3", "--size=256"))
    rate, per_cpu = (number_in(text, rf"receive backlog.* (\d+) {unit}") for unit in ("/s", "/CPU-s"))
    return {"POP": pop, "gRPC receive": grpc, "lite receive": Outcome(rate, per_cpu, "unknown", {}, {})}


def compare(kind: str, layout: Callable[[], list[Keys]], keys: Keys, loads: Loads, run: Run) -> Iterator[Cell]:
    def figures(build: Path) -> Figures:
        with cluster_in(run) as cluster:
            cluster.start(layout(), keys, [build / "mqbroker"])
            cluster.prepare_grpc()
            outcomes = loads(cluster)
        found: Figures = {}
        for load, outcome in outcomes.items():
            own: Figures = {"msg/s": outcome.rate, "msg/CPU-s": outcome.per_cpu, "limit": outcome.limit}
            if outcome.send.get("p999"):
                own["p99.9, ms"] = outcome.send["p999"]
            found |= prefixed(f"{kind}, {load}", own)
        return found

    return run.compare(TABLE, {name: partial(figures, build) for name, build in run.builds.items()})


CASES = [
    Case("baseline/master", 200, partial(compare, "a master", master, {}, sends)),
    Case("baseline/group", 220, partial(compare, "a group", group, SYNCED, sends)),
    Case("baseline/peaks", 280, partial(compare, "an unsynced group", group, {}, peaks)),
    Case("baseline/receives/master", 320, partial(compare, "a master", master, LITE_KEYS, receives)),
    Case("baseline/receives/group", 400, partial(compare, "a group", group, {**SYNCED, **LITE_KEYS}, receives)),
    *everyday.BASELINE_CASES,
]
