"""What happened in a week: to each message, and to the cluster. Times are seconds on one clock."""

from dataclasses import dataclass, field
from enum import Enum

KINDS = ("plain", "ordered", "delayed", "transactional")
# How long the brokers lose each other in these events.
CUT_SECONDS = {"short-cut": 4, "long-cut": 30}


def topic_of(client: str, kind: str) -> str:
    return f"orders-{client}-{kind}"


@dataclass
class Message:
    client: str
    kind: str
    number: int
    key: int
    # "accept", "reject" (the handler fails once), "rollback", or "check" (committed when the broker checks back).
    # With "hang", a handler in Java does not return while its home directory has a file of that name.
    fate: str
    begun: float
    ended: float | None = None
    error: str | None = None
    # The first call of a handler, and all that succeeded.
    arrived: float | None = None
    handled: list[float] = field(default_factory=list)
    # BROKER/ID. Only remoting clients know it.
    queue: str = ""
    tag: str = ""

    @property
    def is_acknowledged(self) -> bool:
        return self.ended is not None and self.error is None

    @property
    def is_missing(self) -> bool:
        is_stored = self.is_acknowledged or self.arrived is not None
        return is_stored and self.fate != "rollback" and not self.handled

    def __str__(self) -> str:
        return f"{topic_of(self.client, self.kind)} {self.number} {self.error or ''}".strip()


class Cause(Enum):
    FAULT = "fault"
    SERVERS = "planned step on the servers"
    APPLICATIONS = "planned step on the applications"


@dataclass(frozen=True)
class Period:
    """From the start of an event to that of the next."""

    event: str
    cause: Cause
    start: float
    end: float
    # The rules of the doctor's warnings and errors at its end.
    findings: tuple[str, ...] = ()
    # How long the event itself took, without the wait for the clients after it.
    event_seconds: float = 0

    def has(self, time: float) -> bool:
        return self.start <= time < self.end
