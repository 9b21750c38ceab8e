"""The memory of an idle broker, and of each gRPC consumer that waits for messages."""

from collections.abc import Iterator

from beside.cluster import cluster_of, master, number_in
from beside.processes import output_of
from beside.run import Case, Cell, Run

TABLE = "Memory"


def idle(run: Run) -> Iterator[Cell]:
    with cluster_of(run, master()) as cluster:
        yield Cell(TABLE, "an idle broker, resident MiB", "result", [cluster.leader().memory_bytes("VmRSS") / 2**20])
        cluster.prepare_grpc()
        shape = ["--topic=GRPC", f"--connections={run.size(10_000)}", "--seconds=1"]
        text = output_of(*cluster.mqbench("grpc", "idle", *shape))
        yield Cell(TABLE, "a waiting gRPC consumer, KiB", "result", [number_in(text, r"(\S+) KiB each")])


CASES = [Case("memory", 10, idle)]
