"""What Trireme and each of its peers provide for the comparison."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Protocol

from beside.cluster import Cluster, Outcome

# Gives a function that measures a load. For a system on a JVM, the function can be called again and again.
Loading = AbstractContextManager[Callable[[], Outcome]]


@dataclass(frozen=True)
class Mode:
    servers: int
    is_synced: bool


@dataclass(frozen=True)
class Load:
    """Bodies have 1 KiB. At a `rate`, one producer sends each message when it is due, and its latency begins then."""

    is_batched: bool = False
    rate: int = 0
    has_consumer: bool = False

    def connections(self) -> int:
        return 1 if self.rate else 16

    def in_flight(self) -> int:
        """Messages, of all connections. Batches need more, or a client would wait for its own batch to fill."""
        return 4096 if self.is_batched else 256

    def words(self, warmup: int, seconds: int) -> list[object]:
        """For the load programs of Kafka and NATS."""
        kind = "batches" if self.is_batched else "consumed" if self.has_consumer else "alone"
        return [self.connections(), self.in_flight(), 1024, kind, warmup, seconds, self.rate]


class System(Protocol):
    name: str
    is_jvm: bool

    def start(self, cluster: Cluster, mode: Mode) -> None: ...

    def loading(self, cluster: Cluster, load: Load) -> Loading: ...
