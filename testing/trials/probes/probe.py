"""The probe for RocketMQ's gRPC client for Python. `measure-failover` says what a probe does."""

import itertools
import os
import sys
import time

from rocketmq import (
    ClientConfiguration,
    ConsumeResult,
    Credentials,
    FilterExpression,
    Message,
    MessageListener,
    Producer,
    PushConsumer,
)


def say(line: str) -> None:
    # One write, so that the lines of two threads do not mix.
    os.write(1, f"{line}\n".encode())


class Printer(MessageListener):
    def consume(self, message: Message) -> ConsumeResult:
        say(f"got {message.body.decode()}")
        return ConsumeResult.SUCCESS


topic, config = sys.argv[1], ClientConfiguration(os.environ["ENDPOINTS"], Credentials())
consumer = PushConsumer(config, f"{topic}-readers", Printer(), {topic: FilterExpression()})
consumer.startup()
producer = Producer(config, [topic])
producer.startup()
for number in itertools.count():
    time.sleep(0.05)
    message = Message()
    message.topic, message.body = topic, f"{topic} {number}".encode()
    try:
        producer.send(message)
        say(f"sent {topic} {number}")
    except Exception as error:  # noqa: BLE001 (the client's errors and gRPC's share no base class)
        say(f"failed {topic} {number} {error!r}")
