"""Backlogs that have left memory, their consumers, and plain reads of the same bytes."""

import os
import struct
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from typing import NamedTuple

from beside import volumes
from beside.brokers import MAX_OFFSET, Broker, Connection
from beside.cluster import Cluster
from beside.volumes import MIB, Traffic

CONNECTIONS = 8
PLAIN_READERS = 16
# The size and the physical offset of a stored message. Source: RocketMQ `MessageDecoder`.
RECORD_HEAD = struct.Struct(">I24xQ")


class Queue(NamedTuple):
    topic: str
    number: int
    end: int


@dataclass(frozen=True)
class Drain:
    """The bytes that a reader got, and what the volume did for them."""

    size: int
    traffic: Traffic

    def rate(self) -> float:
        """In MiB/s."""
        return self.size / MIB / self.traffic.seconds


def fill(cluster: Cluster, prefix: str, topics: int, queues: int, messages: int) -> list[Queue]:
    """Sends at least so many messages, to all queues in turn."""
    names = [f"{prefix}_{number}" for number in range(topics)] if topics > 1 else [prefix]
    found: list[Queue] = []
    while sum(queue.end for queue in found) < cluster.run.size(messages):
        cluster.load(f"--topic={prefix}", f"--topics={topics}", f"--queues={queues}", warmup=0, seconds=1)
        with Connection(cluster.leader().port) as connection:
            found = [Queue(name, nth, int(connection.call(MAX_OFFSET, {"topic": name, "queueId": nth})[0]["offset"]))
                     for name in names for nth in range(queues)]
    return found


def pulls(broker: Broker, queues: Sequence[Queue], deadline: float) -> Iterator[bytes]:
    """One pull at a time, from each queue in turn, up to their ends."""
    waiting = deque((queue, 0) for queue in queues)
    with Connection(broker.port) as connection:
        while waiting and time.monotonic() < deadline:
            queue, offset = waiting.popleft()
            if offset < queue.end:
                offset, records = connection.pull_records(queue.topic, queue.number, offset)
                waiting.append((queue, offset))
                yield records


def consume(broker: Broker, queues: Sequence[Queue], seconds: float) -> int:
    """Returns the bytes that the consumers of these queues got."""
    deadline = time.monotonic() + seconds
    shares = [queues[first::CONNECTIONS] for first in range(min(CONNECTIONS, len(queues)))]
    with ThreadPoolExecutor(CONNECTIONS) as threads:
        return sum(threads.map(lambda share: sum(map(len, pulls(broker, share, deadline))), shares))


def places_of(broker: Broker, queue: Queue) -> list[range]:
    """Where the queue's records lie in the log."""
    records, at, places = b"".join(pulls(broker, [queue], float("inf"))), 0, []
    while at < len(records):
        size, position = RECORD_HEAD.unpack_from(records, at)
        places.append(range(position, position + size))
        at += size
    return places


def read_plainly(broker: Broker, places: Sequence[range]) -> int:
    """Reads these parts of the log, several at a time and without read-ahead. Returns their bytes."""
    segments = volumes.segments_of(broker)
    size = segments[0].stat().st_size
    with ExitStack() as stack, ThreadPoolExecutor(PLAIN_READERS) as threads:
        files = [stack.enter_context(open(segment, "rb")).fileno() for segment in segments]
        for file in files:
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_RANDOM)
        return sum(threads.map(lambda at: len(os.pread(files[at.start // size], len(at), at.start % size)), places))


def from_volume(broker: Broker, read: Callable[[], int]) -> Drain:
    volumes.evict(broker)
    with volumes.traffic_of(broker) as traffic:
        size = read()
    if traffic.read_bytes < 0.9 * size:
        raise RuntimeError(f"the backlog was in memory: {size} bytes took only {traffic.read_bytes} from the volume")
    return Drain(size, traffic)
