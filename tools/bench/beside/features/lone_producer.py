"""One producer that waits for each send to a synced master, beside a process that only writes, syncs and responds."""

import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from beside.cluster import SYNCED, cluster_in, master
from beside.features.session import Session, expect, sends
from beside.processes import tied
from beside.run import Cell, Figures, Run

TABLE = "One producer that waits for each send to a synced master, µs"
SIZES = {"16 B": 16, "1 KiB": 1 << 10, "16 KiB": 16 << 10}
SENDS = 1_000
PERCENTILES = {"p50": 0.5, "p99": 0.99}
# Sends so many messages of a size, and returns the microseconds of each.
Producer = Callable[[int, int], list[float]]


def latencies(connection: socket.socket, requests: list[bytes], receive: Callable[[], object]) -> list[float]:
    times = []
    for request in requests:
        begin = time.perf_counter()
        connection.sendall(request)
        receive()
        times.append((time.perf_counter() - begin) * 1e6)
    return sorted(times)


def to_master(run: Run, build: Path, stack: ExitStack) -> Producer:
    cluster = stack.enter_context(cluster_in(run))
    cluster.start(master(), SYNCED, [build / "mqbroker"])
    session = stack.enter_context(Session(cluster.leader()))
    topic = session.new_topic()

    def produce(count: int, size: int) -> list[float]:
        before = session.stored(topic)
        times = latencies(session.socket, sends(topic, count, size), partial(session.checked_response, ()))
        expect("stored messages", session.stored(topic) - before, count)
        return times

    return produce


def to_bare_process(run: Run, stack: ExitStack) -> Producer:
    """A follower of `mqbench floor`. It responds with the number of bytes that it has synced."""
    command = tied([run.programs / "mqbench", "bare", f"--directory={run.disk}"])
    process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
    assert process.stdout
    address, _, port = process.stdout.readline().partition(":")
    if not port:
        raise RuntimeError("the bare process failed to start")
    connection = stack.enter_context(socket.create_connection((address, int(port)), 60))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    responses, synced = stack.enter_context(connection.makefile("rb")), 0

    def await_sync(request_bytes: int) -> None:
        nonlocal synced
        wanted = synced + request_bytes
        while synced < wanted:
            if len(response := responses.read(8)) < 8:
                raise ConnectionError("the bare process has ended")
            synced = int.from_bytes(response)

    def produce(count: int, size: int) -> list[float]:
        requests = sends("BARE", 1, size) * count
        return latencies(connection, requests, partial(await_sync, len(requests[0])))

    return produce


def figures(producer: Producer, count: int, body: str) -> Figures:
    times = producer(count, SIZES[body])
    return {f"{body}, {name}": times[int(share * count)] for name, share in PERCENTILES.items()}


def measure(run: Run) -> Iterator[Cell]:
    with ExitStack() as stack:
        producers = {name: to_master(run, build, stack) for name, build in run.builds.items()}
        producers["a bare write and sync"] = to_bare_process(run, stack)
        count = run.size(SENDS)
        for body, size in SIZES.items():
            for producer in producers.values():
                producer(count // 5, size)
            yield from run.compare(TABLE, {name: partial(figures, one, count, body) for name, one in producers.items()})
