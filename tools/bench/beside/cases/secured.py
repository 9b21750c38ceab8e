"""The recommended cluster, three synced replicas with TLS and users, beside the same files without them."""

from collections.abc import Iterator
from functools import partial

from beside.cluster import cluster_in
from beside.generated import Generated, Variant
from beside.run import Case, Cell, Figures, Run, prefixed

VARIANTS = {"TLS and users": Variant(), "neither": Variant(has_tls=False, has_users=False)}
# At the peak, the generator's own signatures and encryption take processors from the brokers. A fixed rate shows the
# brokers' cost without that effect.
RATE = 5_000


def figures(run: Run, variant: Variant) -> Figures:
    with cluster_in(run) as cluster:
        load = partial(Generated(cluster, variant).load, "--consumers=2", warmup=1)
        paced = load("--topic=PACED", rate=run.size(RATE))
        return prefixed("the peak", load().throughput()) | prefixed(f"{RATE:,} msg/s", paced.latency())


def measure(run: Run) -> Iterator[Cell]:
    sides = {name: partial(figures, run, variant) for name, variant in VARIANTS.items()}
    return run.compare("The recommended cluster, with two consumers", sides)


CASES = [Case("secured", 160, measure)]
