"""Sends and receives through gRPC, beside the same through remoting, on a synced master."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from beside.cluster import SYNCED, Cluster, Outcome, cluster_of, master
from beside.features.session import BROKER_NAME, Session, expect, new_name
from beside.run import Cell, Run, row

TABLE = "gRPC beside remoting, on a synced master: gRPC / remoting"
SECONDS = 1
# No timer is delivered during a later load.
DELAY = "--delay-ms=3600000"


class Shape(NamedTuple):
    size: int
    # The type of the topic, and the options for its messages.
    kind: str = "NORMAL"
    grpc: Sequence[str] = ()
    remoting: Sequence[str] = ()
    connections: int = 16
    in_flight: int = 16
    is_received: bool = False


SHAPES = {
    "16 B": Shape(16, is_received=True),
    "1 KiB": Shape(1 << 10, is_received=True),
    "64 KiB": Shape(64 << 10, in_flight=2, is_received=True),
    "1 MiB": Shape(1 << 20, connections=4, in_flight=1),
    "1 KiB, one at a time": Shape(1 << 10, connections=1, in_flight=1),
    "1 KiB, FIFO (remoting: unordered)": Shape(1 << 10, "FIFO", ["--message-groups=1000"], is_received=True),
    "1 KiB, a timer": Shape(1 << 10, "DELAY", [DELAY], [DELAY]),
    "1 KiB, a transaction": Shape(1 << 10, "TRANSACTION", ["--transactions"], ["--transactions"]),
}


def cells(name: str, grpc: Outcome, remoting: Outcome, is_drained: bool = False) -> Iterator[Cell]:
    return row(TABLE, name, {"the broker's CPU µs a message": [1e6 / grpc.per_cpu, 1e6 / remoting.per_cpu],
                             "ratio": remoting.per_cpu / grpc.per_cpu,
                             "msg/s": ["read all" if is_drained else grpc.rate, remoting.rate]})


def compare(cluster: Cluster, name: str, shape: Shape) -> Iterator[Cell]:
    topic, group, other = new_name(), new_name(), new_name()
    cluster.admin("updateTopic", "-t", topic, "-r", 8, "-w", 8, "-a", f"+message.type={shape.kind}")
    cluster.admin("updateSubGroup", "-g", group, "-o", str(shape.kind == "FIFO").lower())
    both = [f"--size={shape.size}", f"--in-flight={shape.in_flight}"]
    sent = cluster.line("grpc", "send", f"--topic={topic}", f"--connections={shape.connections}", *both, *shape.grpc,
                        warmup=0, seconds=SECONDS)
    yield from cells(f"send {name}", sent, cluster.load(f"--topic={other}", f"--producers={shape.connections}", *both,
                                                        *shape.remoting, warmup=0, seconds=SECONDS))
    with Session(cluster.leader()) as session:
        stored = session.stored(topic)
    expect(f"{name}: all that was sent is stored", stored >= sent.rate * SECONDS or shape.kind == "DELAY", True)
    if shape.is_received:
        received = cluster.line("grpc", "receive", f"--topic={topic}", f"--group={group}", "--connections=8", warmup=0,
                                seconds=SECONDS)
        popped = cluster.line("pop", f"--topic={other}", f"--broker-name={BROKER_NAME}", warmup=0, seconds=SECONDS)
        yield from cells(f"receive and acknowledge {name}", received, popped, received.rate * SECONDS >= stored)


def measure(run: Run) -> Iterator[Cell]:
    with cluster_of(run, master(), SYNCED) as cluster:
        for name, shape in SHAPES.items():
            yield from compare(cluster, name, shape)
