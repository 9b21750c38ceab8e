"""What size costs a broker: many topics, groups and connections, a long backlog, and the work beside the sends."""

import itertools
import json
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from statistics import median

from beside.brokers import UPDATE_GROUP, UPDATE_OFFSET, Broker, Connection, Keys, frame, taker
from beside.cluster import EXPIRING, SYNCED, Cluster, Outcome, cluster_of, group, master, middle, number_in
from beside.processes import cpu_seconds, output_of, words
from beside.run import Case, Cell, Run, row

SCALE = "At scale: one broker, as a ratio to the small setting"
SHUTDOWN = "Shutdown and startup, s"
SMALL = "Memory and diagnosis"
SLOWEST = "The slowest sends: the p99.9 at half of the peak rate, ms"
MANY = {"topicsMax": 1_000_000}
TOPIC, QUEUES = "BENCH_RUN", 8
ONE_WAY = 2
# RocketMQ's consumers report their offsets so often.
REPORT_SECONDS = 5
# The pause between two pulls of 32 old messages.
PULL_SECONDS = 0.003


def ratios(name: str, other: str, small: Sequence[Outcome], large: Sequence[Outcome]) -> Iterator[Cell]:
    rounds = list(zip(small, large, strict=True))
    return row(SCALE, name, {"beside": other, "msg/s": median(many.rate / few.rate for few, many in rounds),
                             "p99": median(many.send["p99"] / few.send["p99"] for few, many in rounds),
                             "limit": [middle(large).limit, middle(small).limit]})


def start_after_kill(name: str, cluster: Cluster, *shape: object) -> Cell:
    """The load lasts for some checkpoints, and the broker is killed before it has caught up with them."""
    cluster.load(*shape, warmup=7, seconds=1)
    return Cell(SCALE, name, "startup after a kill, s", cluster.kill_and_start())


def restart(name: str, broker: Broker) -> Iterator[Cell]:
    begin = time.monotonic()
    broker.stop()
    stopped = time.monotonic()
    broker.start()
    taker([broker])
    return row(SHUTDOWN, name, {"shutdown": stopped - begin, "until it serves again": time.monotonic() - stopped})


def topics(count: int, run: Run) -> Iterator[Cell]:
    count = run.size(count)
    name, many = f"{count:,} topics × {QUEUES} queues", f"--topics={count}"
    with cluster_of(run, master(), MANY) as cluster:
        cluster.load(warmup=0, seconds=1)
        memory = cluster.leader().memory_bytes()
        # The queues gather units in memory for a while before their files are written at a steady pace.
        cluster.load(many, warmup=15, seconds=1)
        yield from ratios(name, "one topic", *run.in_turn(cluster.load, partial(cluster.load, many)))
        yield from restart(f"a master with {count * QUEUES:,} busy queues", cluster.leader())
        yield start_after_kill(name, cluster, many)
        yield from restart(f"a master with {count * QUEUES:,} queues, just after a crash", cluster.leader())
        each = (cluster.leader().memory_bytes() - memory) / (count * QUEUES)
        yield Cell(SMALL, f"each of {count * QUEUES:,} idle queues, bytes", "result", each)


def replica_restarts(run: Run) -> Iterator[Cell]:
    count, seconds = run.size(100_000), 3 * run.seconds
    with cluster_of(run, group(), {**MANY, **SYNCED}) as cluster:
        for role, broker in ("follower", cluster.follower), ("leader", cluster.leader):
            # A message for each queue, and some more because the producers do not advance evenly.
            load = partial(cluster.load, f"--topics={count}", "--size=100", warmup=0)
            while seconds * load(seconds=seconds).rate < 1.5 * QUEUES * count:
                seconds *= 2
            yield from restart(f"a {role} with {count * QUEUES:,} busy queues", broker())


@contextmanager
def meanwhile(work: Callable[[threading.Event], None]) -> Iterator[None]:
    """Runs `work` on a thread. Its argument asks it to end."""
    is_over = threading.Event()
    with ThreadPoolExecutor() as threads:
        working = threads.submit(work, is_over)
        try:
            yield
        finally:
            is_over.set()
        working.result()


def create_groups(port: int, count: int) -> list[str]:
    names = [f"G{number}" for number in range(count)]
    with Connection(port) as connection:
        for name in names:
            connection.call(UPDATE_GROUP, {}, json.dumps({"groupName": name}).encode())
    return names


def offset_of(name: str, topic: str, queue: int, offset: str) -> Keys:
    return {"consumerGroup": name, "topic": topic, "queueId": str(queue), "commitOffset": offset}


def groups(run: Run) -> Iterator[Cell]:
    with cluster_of(run, master()) as cluster:
        cluster.load(warmup=0, seconds=1)
        port = cluster.leader().port
        names, offsets = create_groups(port, run.size(1_000)), itertools.count(1)
        reports = [b"".join(frame(UPDATE_OFFSET, offset_of(name, TOPIC, queue, "OFFSET"), flag=ONE_WAY)
                            for queue in range(QUEUES)) for name in names]

        def report(is_over: threading.Event) -> None:
            with socket.create_connection(("127.0.0.1", port)) as connection:
                for offset in offsets:
                    for frames in reports:
                        connection.sendall(frames.replace(b"OFFSET", b"%06d" % offset))
                        if is_over.wait(REPORT_SECONDS / len(reports)):
                            return

        def beside_groups() -> Outcome:
            with meanwhile(report):
                return cluster.load()

        rounds = run.in_turn(cluster.load, beside_groups)
        yield from ratios(f"{len(names):,} groups that commit offsets", "none", *rounds)


def connections(run: Run) -> Iterator[Cell]:
    count = run.size(5_000)
    with cluster_of(run, master()) as cluster:
        # At half of the peak, mqbench itself is late with so many connections.
        rate = round(cluster.load("--producers=64", "--in-flight=1").rate / 4)
        few, many = (partial(cluster.load, f"--producers={one}", "--in-flight=1", rate=rate) for one in (64, count))
        yield from ratios(f"{count:,} connections, at a quarter of the peak", "64", *run.in_turn(few, many))


def backlog(run: Run) -> Iterator[Cell]:
    """Each million of these messages takes 230 MB of the disk."""
    with cluster_of(run, master()) as empty, cluster_of(run, master()) as full:
        stored = 0.0
        while stored < run.size(30_000_000):
            stored += run.seconds * full.load("--size=1", "--batch=128", "--in-flight=2", warmup=0).rate
        name = f"a backlog of {stored / 1e6:.0f} million messages"
        yield from ratios(name, "none", *run.in_turn(empty.load, full.load))
        yield start_after_kill(name, full)


def idle(run: Run) -> Iterator[Cell]:
    with cluster_of(run, master()) as cluster:
        yield Cell(SMALL, "an idle broker, resident MiB", "result", cluster.leader().memory_bytes("VmRSS") / 2**20)
        cluster.prepare_grpc()
        shape = ["--topic=GRPC", f"--connections={run.size(10_000)}", "--seconds=1"]
        text = output_of(*cluster.mqbench("grpc", "idle", *shape))
        yield Cell(SMALL, "a waiting gRPC consumer, KiB", "result", number_in(text, r"(\S+) KiB each"))


def doctor(run: Run) -> Iterator[Cell]:
    count = run.size(1_000)
    with cluster_of(run, master()) as cluster:
        cluster.load(f"--topics={count}", warmup=0, seconds=1)
        port = cluster.leader().port
        with Connection(port) as connection:
            for number, name in enumerate(create_groups(port, count)):
                connection.call(UPDATE_OFFSET, offset_of(name, f"{TOPIC}_{number}", 0, "0"))
        # The broker writes what the load has left.
        time.sleep(run.warmup(5))
        times, before = [], cpu_seconds(cluster.servers)
        for _ in range(7):
            begin = time.monotonic()
            command = words(run.programs / "mqadmin", "doctor", "-n", cluster.namesrv)
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            times.append(time.monotonic() - begin)
            # Its status says what it has found.
            if done.stderr:
                raise RuntimeError(done.stderr)
        name = f"mqadmin doctor with {count:,} topics and lagging groups: s / CPU-s of the master"
        yield Cell(SMALL, name, "result", [median(times), (cpu_seconds(cluster.servers) - before) / len(times)])


def read_old_messages(port: int, is_over: threading.Event) -> None:
    offsets = [0] * QUEUES
    with Connection(port) as connection:
        for queue in itertools.cycle(range(QUEUES)):
            offsets[queue] = connection.pull(TOPIC, queue, offsets[queue])
            if is_over.wait(PULL_SECONDS):
                return


def empty_page_cache(cluster: Cluster) -> None:
    """Takes the commit logs out of memory, as far as no broker has mapped them."""
    cluster.kill_and_start()
    for path in cluster.directory.glob("*/store/commitlog/*"):
        with open(path, "rb") as segment:
            os.fdatasync(segment)
            os.posix_fadvise(segment.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def slowest(column: str, layout: Callable[[], list[Keys]], keys: Keys, run: Run) -> Iterator[Cell]:
    def half(name: str, cluster: Cluster, warmup: int = 1, seconds: int = 0) -> Cell:
        # With the usual 256 in flight, the latency after a long sync would be that of mqbench's own queue.
        outcome = cluster.load("--consumers=1", "--in-flight=256", rate=rate, warmup=warmup, seconds=seconds)
        p999 = outcome.send["p999"]
        return Cell(SLOWEST, name, column, p999 if outcome.limit == "rate" else [p999, f"limit: {outcome.limit}"])

    with cluster_of(run, layout(), {**keys, "mappedFileSizeCommitLog": 128 << 20}) as cluster:
        rate = round(cluster.load("--consumers=1").rate / 2)
        yield Cell(SLOWEST, "the offered rate, msg/s", column, rate)
        yield half("segments roll, snapshots are taken", cluster)
        empty_page_cache(cluster)
        with meanwhile(partial(read_old_messages, cluster.leader().port)):
            cell = half("a consumer reads old messages from disk", cluster)
        yield cell
        if len(cluster.brokers) > 1:
            follower = cluster.follower()
            follower.kill()
            cluster.load()
            follower.start()
            yield half("a follower catches up", cluster, warmup=0)
    with cluster_of(run, layout(), {**keys, **EXPIRING}) as cluster:
        yield half("segments expire", cluster, seconds=3 * run.seconds)


CASES = [
    Case("scale/topics-10k", 110, partial(topics, 10_000)),
    Case("scale/topics-100k", 250, partial(topics, 100_000)),
    Case("scale/groups", 40, groups),
    Case("scale/connections", 45, connections),
    Case("scale/backlog", 85, backlog),
    Case("scale/replicas", 450, replica_restarts),
    Case("scale/idle", 10, idle),
    Case("scale/doctor", 10, doctor),
    Case("slowest/master", 40, partial(slowest, "master, ASYNC_FLUSH", master, {})),
    Case("slowest/group", 55, partial(slowest, "group, SYNC_FLUSH", group, SYNCED)),
]
