"""The replication modes beside each other."""

from collections.abc import Callable, Iterator
from functools import partial

from beside.brokers import Keys
from beside.cluster import SYNCED, cluster_of, group, master, pairs
from beside.run import Case, Cell, Figures, Run, prefixed

LAYOUTS: dict[str, tuple[Callable[[], list[Keys]], Keys]] = {
    "2m-2s-async": (partial(pairs, "ASYNC_MASTER"), {}),
    "2m-2s-sync": (partial(pairs, "SYNC_MASTER"), {}),
    "2m-2s-sync, SYNC_FLUSH": (partial(pairs, "SYNC_MASTER"), SYNCED),
    "a Raft group": (group, {}),
    "a Raft group, SYNC_FLUSH": (group, SYNCED),
    "a master alone, SYNC_FLUSH": (master, SYNCED),
}


def figures(run: Run, layout: Callable[[], list[Keys]], keys: Keys) -> Figures:
    with cluster_of(run, layout(), keys) as cluster:
        load = partial(cluster.load, f"--namesrv={cluster.namesrv}")
        paced = load("--producers=1", "--in-flight=256", "--consumers=1", rate=5_000)
        return prefixed("the peak", load(warmup=2).throughput()) | prefixed("5,000 msg/s", paced.latency())


def measure(run: Run) -> Iterator[Cell]:
    sides = {name: partial(figures, run, *layout) for name, layout in LAYOUTS.items()}
    return run.compare("Replication modes", sides, ratios=[])


CASES = [Case("modes", 450, measure, is_published=False)]
