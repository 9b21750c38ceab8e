"""The producers and consumers of the Rust client, beside the prepared frames of `mqload`, on a synced master."""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import NamedTuple

from beside.cluster import SYNCED, Cluster, cluster_of, master, number_in
from beside.features.session import BROKER_NAME, QUEUES, Session, expect
from beside.processes import children_seconds, output_of
from beside.run import Cell, Figures, Run, prefixed

TABLE = "The Rust client beside prepared frames, on a synced master"
SECONDS = 1


class Shape(NamedTuple):
    size: int
    messages: int
    # The loads of `mqload client`. Consumers read the messages of the first.
    loads: Sequence[str]
    queues: int = QUEUES
    in_flight: int = 256
    options: Sequence[str] = ()


CONSUMERS = ["push", "orderly", "poll", "poll-and-commit", "pop"]
SHAPES = {
    "16 B": Shape(16, 50_000, ["send", *CONSUMERS, "batch", "transaction"]),
    "1 KiB": Shape(1 << 10, 50_000, ["send", "push", "pop"]),
    "1 KiB, one at a time": Shape(1 << 10, 1_000, ["send"], in_flight=1),
    "1 KiB, 256 queues": Shape(1 << 10, 50_000, ["send", *CONSUMERS], queues=256),
    "64 KiB": Shape(64 << 10, 2_000, ["send", "push", "pop"], in_flight=32),
    "64 KiB of text, compressed": Shape(64 << 10, 500, ["send", "push"], in_flight=32, options=["--compress"]),
}


def speed(rate: float, cpu_us: float) -> Figures:
    """`cpu_us` is that of the load program for one message, with its start."""
    return {"msg/s": rate, "the program's CPU µs a message": cpu_us}


def of_client(cluster: Cluster, load: str, topic: str, shape: Shape) -> Figures:
    """The program fails unless each message was acknowledged, or was received once."""
    count, before = shape.messages, children_seconds()
    text = output_of(cluster.run.mqload, "client", load, f"--namesrv={cluster.namesrv}",
                     f"--topic={topic}", f"--messages={count}", f"--size={shape.size}",
                     f"--in-flight={shape.in_flight}", *shape.options)
    return speed(number_in(text, r"(\d+) msg/s"), (children_seconds() - before) * 1e6 / count)


def frames_for(load: str, topic: str, shape: Shape) -> tuple[str, ...]:
    """The load of prepared frames with the same requests. Its consumers do not decode messages, nor commit."""
    send = (f"--size={shape.size}", "--topic=FRAMES")
    if load == "batch":
        return "run", *send, "--producers=1", "--batch=32", f"--in-flight={shape.in_flight // 32}"
    if load in ("send", "transaction"):
        kind = ["--transactions"] if load == "transaction" else []
        return "send", *send, "--connections=1", f"--in-flight={shape.in_flight}", *kind
    if load == "pop":
        return "pop", f"--topic={topic}", f"--broker-name={BROKER_NAME}", "--consumers=1"
    return "pull", f"--topic={topic}", f"--queues={shape.queues}", f"--connections={shape.queues}"


def of_frames(cluster: Cluster, command: Sequence[str]) -> Figures:
    before = children_seconds()
    if command[0] == "run":
        outcome = cluster.load(*command[1:], warmup=0, seconds=SECONDS)
    else:
        outcome = cluster.line(*command, warmup=0, seconds=SECONDS)
    return speed(outcome.rate, (children_seconds() - before) * 1e6 / (outcome.rate * SECONDS))


def figures(run: Run, name: str, shape: Shape, is_client: bool) -> Figures:
    """All loads of one shape, on a new master. Its consumers read what the client has sent."""
    with cluster_of(run, master(), SYNCED) as cluster, Session(cluster.leader()) as session:
        topic = session.new_topic(shape.queues)
        sent = of_client(cluster, "send", topic, shape)
        expect("stored messages", session.stored(topic, shape.queues), shape.messages)
        found: Figures = {}
        frames: dict[tuple[str, ...], Figures] = {}
        for load in shape.loads:
            if is_client:
                own = sent if load == "send" else of_client(cluster, load, topic, shape)
            else:
                command = frames_for(load, topic, shape)
                own = frames[command] = frames.get(command) or of_frames(cluster, command)
            found |= prefixed(f"{name}, {load}", own)
        return found


def measure(run: Run) -> Iterator[Cell]:
    for name, whole in SHAPES.items():
        # Each queue needs a message.
        shape = whole._replace(messages=max(run.size(whole.messages), whole.queues))
        turn = partial(figures, run, name, shape)
        yield from run.compare(TABLE, {"the client": partial(turn, is_client=True),
                                       "the frames": partial(turn, is_client=False)})
