"""The topics, consumer groups and messages with which the loads prepare a broker, of Trireme or of RocketMQ."""

import itertools
import json
import time
from collections.abc import Callable, Mapping

from beside.brokers import MAX_OFFSET, UPDATE_GROUP, Broker, Refused
from beside.features.pipeline import WINDOW, Pipeline, request

# Source: RocketMQ `RequestCode`.
UPDATE_TOPIC, SEND_V2 = 17, 310
QUEUES = 8
BROKER_NAME = "bench"
PATIENCE_SECONDS = 60
# The properties of the message with a number.
Properties = Callable[[int], Mapping[str, object]]
NUMBERS = itertools.count()


def plain(_: int) -> Mapping[str, object]:
    return {}


def now_ms() -> int:
    return int(time.time() * 1000)


def new_name() -> str:
    return f"F{next(NUMBERS)}"


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Refused(f"{what}: expected {wanted}, got {found}")


def wait_for(what: str, holds: Callable[[], object], pause: float = 0.005) -> None:
    end = time.monotonic() + PATIENCE_SECONDS
    while not holds():
        if time.monotonic() > end:
            raise Refused(f"gave up waiting for {what}")
        time.sleep(pause)


def topic_request(name: str, queues: int = QUEUES) -> bytes:
    return request(UPDATE_TOPIC, {"topic": name, "defaultTopic": "TBW102", "readQueueNums": queues, "perm": 6,
                                  "writeQueueNums": queues, "topicFilterType": "SINGLE_TAG", "topicSysFlag": 0,
                                  "order": "false"})


def group_request(name: str) -> bytes:
    return request(UPDATE_GROUP, {}, json.dumps({"groupName": name}).encode())


def properties_text(more: Mapping[str, object]) -> str:
    """With a unique key, as every client adds one."""
    properties = {"UNIQ_KEY": f"7F000001{next(NUMBERS):024X}", "WAIT": "true", **more}
    return "".join(f"{name}\1{value}\2" for name, value in properties.items())


def send_request(topic: str, queue: int, body: bytes, more: Mapping[str, object], is_batch: bool = False) -> bytes:
    # Source: RocketMQ `SendMessageRequestHeaderV2`, and `MessageSysFlag.TRANSACTION_PREPARED_TYPE`.
    fields = {"a": "producers", "b": topic, "c": "TBW102", "d": 4, "e": queue, "f": 4 if "TRAN_MSG" in more else 0,
              "g": now_ms(), "h": 0, "i": properties_text(more), "j": 0, "k": "false", "m": str(is_batch).lower()}
    return request(SEND_V2, fields, body)


def sends(topic: str, count: int, size: int = 200, properties: Properties = plain) -> list[bytes]:
    """The queues take turns."""
    body = b"x" * size
    return [send_request(topic, number % QUEUES, body, properties(number)) for number in range(count)]


def window_for(size: int) -> int:
    return min(WINDOW, (4 << 20) // size)


class Session(Pipeline):
    def __init__(self, broker: Broker) -> None:
        super().__init__(broker.port, broker.address)
        self.backlogs: dict[tuple[int, int, Properties], str] = {}

    def new_topic(self, queues: int = QUEUES) -> str:
        self.run([topic_request(name := new_name(), queues)])
        return name

    def new_group(self) -> str:
        self.run([group_request(name := new_name())])
        return name

    def stored(self, topic: str, queues: int = QUEUES) -> int:
        ends = self.run([request(MAX_OFFSET, {"topic": topic, "queueId": queue}) for queue in range(queues)])
        return sum(int(end.fields()["offset"]) for end in ends)

    def wait_until_stored(self, topic: str, count: int, pause: float = 0.005, queues: int = QUEUES) -> None:
        """RocketMQ writes its consume queues after the response."""
        wait_for(f"{count} messages in {topic}", lambda: self.stored(topic, queues) >= count, pause)

    def filled(self, count: int, size: int = 200, properties: Properties = plain) -> str:
        """A new topic with so many messages."""
        topic = self.new_topic()
        self.run(sends(topic, count, size, properties), window_for(size))
        self.wait_until_stored(topic, count)
        return topic

    def backlog(self, count: int, size: int = 200, properties: Properties = plain) -> str:
        """Such a topic, which the loads that only read it share."""
        if (key := (count, size, properties)) not in self.backlogs:
            self.backlogs[key] = self.filled(*key)
        return self.backlogs[key]
