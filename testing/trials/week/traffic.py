"""Gives the producers their messages, one at a time for each topic, and records what the applications report."""

import itertools
import os
import re
import threading
import time
from pathlib import Path
from random import Random
from typing import IO

from .history import KINDS, Message, topic_of
from .waiting import need

SHARES = {"plain": 0.4, "ordered": 0.4, "delayed": 0.1, "transactional": 0.1}
KEYS = 6
# Enough for retention to delete some segments in each week.
PADDING = "x" * 1000


def fate_of(kind: str, random: Random) -> str:
    weights = {"accept": 97, "reject": 3} | ({"rollback": 10, "check": 10} if kind == "transactional" else {})
    return random.choices(list(weights), list(weights.values()))[0]


class Traffic:
    def __init__(self, clients: list[str], seed: int, rate: float, log: Path) -> None:
        self.clients, self.seed, self.rate = clients, seed, rate
        self.messages: list[Message] = []
        self.ready: set[int] = set()
        self.tags = ["paid"]
        # By topic, the fate of the next message, if chance shall not decide it.
        self.next_fates: dict[str, str] = {}
        self.is_over = False
        self.producers: dict[str, IO[bytes]] = {}
        self.switching = threading.Lock()
        self.answers = {topic_of(client, kind): threading.Semaphore(0) for client in clients for kind in KINDS}
        self.by_topic: dict[str, list[Message]] = {topic: [] for topic in self.answers}
        # One pipe for all processes keeps the order of two consumers' reports.
        reading, self.reports = os.pipe()
        threading.Thread(target=self.record, args=(reading, log), daemon=True).start()

    def send_through(self, client: str, producer: IO[bytes]) -> None:
        """Returns when the client's previous producer has ended its sends."""
        with self.switching:
            is_first = client not in self.producers
            self.producers[client] = producer
            earlier = [message for message in self.messages if message.client == client]
        if is_first:
            for kind in KINDS:
                threading.Thread(target=self.send, args=(client, kind), daemon=True).start()
        need(f"the sends of {client} to end", lambda: all(message.ended for message in earlier))

    def stop(self) -> None:
        with self.switching:
            self.is_over = True

    def flows(self, since: float) -> bool:
        """Whether each topic has taken sends since then, and no plain or ordered message up to these is on its way."""
        for messages in self.by_topic.values():
            later = [message for message in messages if message.begun > since and message.is_acknowledged]
            if not later:
                return False
            if later[0].kind in ("plain", "ordered") and (
                len(later) <= KEYS or any(m.is_missing and not m.arrived for m in messages[: later[KEYS].number])
            ):
                return False
        return True

    def send(self, client: str, kind: str) -> None:
        topic = topic_of(client, kind)
        random = Random(f"{self.seed} {topic}")
        for number in itertools.count():
            time.sleep(random.uniform(0.5, 1.5) / (self.rate * SHARES[kind]))
            with self.switching:
                if self.is_over:
                    return
                fate = self.next_fates.pop(topic, fate_of(kind, random))
                message = Message(client, kind, number, number % KEYS, fate, time.monotonic())
                # Each key gets every tag.
                message.tag = self.tags[number // KEYS % len(self.tags)]
                self.messages.append(message)
                self.by_topic[topic].append(message)
                line = f"{topic} {number} {message.key} {message.fate} {message.tag} {PADDING}\n"
                self.producers[client].write(line.encode())
            self.answers[topic].acquire()

    def record(self, pipe: int, file: Path) -> None:
        with open(pipe, errors="replace") as lines, file.open("w", buffering=1) as log:
            for line in lines:
                log.write(f"{time.strftime('%T')} {line}")
                if ready := re.match(r"ready (\d+)", line):
                    self.ready.add(int(ready[1]))
                elif report := re.match(r"(sent|failed|got|rejected) (orders-\S+) (\d+) ?(.*)", line):
                    self.note(report[1], self.by_topic[report[2]][int(report[3])], report[4])

    def note(self, what: str, message: Message, detail: str) -> None:
        now = time.monotonic()
        if what in ("sent", "failed"):
            message.error = detail if what == "failed" else None
            message.ended = now
            self.answers[topic_of(message.client, message.kind)].release()
        elif message.arrived is None:
            message.arrived, message.queue = now, detail
        if what == "got":
            message.handled.append(now)
