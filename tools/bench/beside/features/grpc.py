"""Sends and receives through gRPC, beside the same through remoting, on a synced master."""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

from beside.cluster import SYNCED, Cluster, Outcome, cluster_of, master
from beside.features.session import BROKER_NAME, Session, expect, new_name
from beside.run import Cell, Figures, Run

TABLE = "gRPC beside remoting, on a synced master: the broker's CPU time for one message, µs"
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


def costs(name: str, sent: Outcome, received: Outcome | None) -> Figures:
    figures: Figures = {f"send {name}": 1e6 / sent.per_cpu}
    if received:
        figures[f"receive and acknowledge {name}"] = 1e6 / received.per_cpu
    return figures


def through_grpc(cluster: Cluster, name: str, shape: Shape) -> Figures:
    topic, group = new_name(), new_name()
    cluster.admin("updateTopic", "-t", topic, "-r", 8, "-w", 8, "-a", f"+message.type={shape.kind}")
    cluster.admin("updateSubGroup", "-g", group, "-o", str(shape.kind == "FIFO").lower())
    line = partial(cluster.line, warmup=0, seconds=SECONDS)
    sent = line("grpc", "send", f"--topic={topic}", f"--connections={shape.connections}", f"--size={shape.size}",
                f"--in-flight={shape.in_flight}", *shape.grpc)
    with Session(cluster.leader()) as session:
        stored = session.stored(topic)
    expect(f"{name}: all that was sent is stored", stored >= sent.rate * SECONDS or shape.kind == "DELAY", True)
    receive = ["grpc", "receive", f"--topic={topic}", f"--group={group}", "--connections=8"]
    return costs(name, sent, line(*receive) if shape.is_received else None)


def through_remoting(cluster: Cluster, name: str, shape: Shape) -> Figures:
    topic = new_name()
    sent = cluster.load(f"--topic={topic}", f"--producers={shape.connections}", f"--size={shape.size}",
                        f"--in-flight={shape.in_flight}", *shape.remoting, warmup=0, seconds=SECONDS)
    pop = ["pop", f"--topic={topic}", f"--broker-name={BROKER_NAME}"]
    return costs(name, sent, cluster.line(*pop, warmup=0, seconds=SECONDS) if shape.is_received else None)


def measure(run: Run) -> Iterator[Cell]:
    for name, shape in SHAPES.items():
        # A new store for each shape keeps the disk from filling.
        with cluster_of(run, master(), SYNCED) as cluster:
            sides = {"gRPC": through_grpc, "remoting": through_remoting}
            yield from run.compare(TABLE, {side: partial(turn, cluster, name, shape) for side, turn in sides.items()})
