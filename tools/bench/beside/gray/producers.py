"""A paced producer at each replica. None waits for a response, so a send that hangs does not delay the next one."""

import itertools
import struct
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress

from beside.brokers import MAX_OFFSET, SEND, Broker, Connection, frame, send_fields

# The search for the leader has created it.
TOPIC, QUEUE = "BENCH", 1
# Source: RocketMQ `MessageDecoder`. The size, the queue offset and the body's length of a record with IPv4 hosts.
RECORD_HEAD = struct.Struct(">I16xQ56xI")


def body_of(number: int) -> bytes:
    return b"%09d" % number


def bodies_in(records: bytes) -> Iterator[tuple[int, bytes]]:
    """Each with its queue offset."""
    while records:
        size, offset, body_bytes = RECORD_HEAD.unpack_from(records)
        yield offset, records[RECORD_HEAD.size :][:body_bytes]
        records = records[size:]


class Producers:
    """Together they send `rate` numbered messages a second. A replica that refuses the connection gets none."""

    def __init__(self, brokers: Sequence[Broker], rate: int) -> None:
        self.sent: dict[int, float] = {}
        self.acknowledged: dict[int, float] = {}
        self.offsets: dict[int, int] = {}
        self.numbers = itertools.count(1)
        self.is_over = threading.Event()
        for place, broker in enumerate(brokers if rate else ()):
            first = time.monotonic() + place / rate
            threading.Thread(target=self.send, args=(broker, first, len(brokers) / rate), daemon=True).start()

    def send(self, broker: Broker, due: float, interval: float) -> None:
        connection = None
        while not self.is_over.wait(due - time.monotonic()):
            due = max(due + interval, time.monotonic())
            number = next(self.numbers)
            try:
                if not connection:
                    connection = Connection(broker.port)
                    threading.Thread(target=self.receive, args=(connection,), daemon=True).start()
                self.sent[number] = time.monotonic()
                connection.socket.sendall(frame(SEND, send_fields(TOPIC, QUEUE), body_of(number), opaque=number))
            except OSError:
                connection = None

    def receive(self, connection: Connection) -> None:
        with suppress(OSError), connection:
            while True:
                header, _ = connection.next_response()
                if header["code"] == 0:
                    self.acknowledged[header["opaque"]] = time.monotonic()
                    self.offsets[header["opaque"]] = int(header["extFields"]["queueOffset"])

    def lost(self, leader: Broker) -> int:
        """How many acknowledged messages the leader does not have at their offsets."""
        offsets, offset = self.offsets.copy(), 0
        stored: dict[int, bytes] = {}
        with Connection(leader.port) as connection:
            end = int(connection.call(MAX_OFFSET, {"topic": TOPIC, "queueId": QUEUE})[0]["offset"])
            while offset < end:
                offset, records = connection.pull_records(TOPIC, QUEUE, offset)
                stored.update(bodies_in(records))
        return sum(stored.get(offset) != body_of(number) for number, offset in offsets.items())
