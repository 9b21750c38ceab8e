"""The application with RocketMQ's gRPC client for Python. week/applications.py says what an application does."""

import os
import sys
import threading
import time
import traceback

from rocketmq import (
    ClientConfiguration,
    ConsumeResult,
    Credentials,
    FilterExpression,
    Message,
    MessageListener,
    Producer,
    PushConsumer,
    TransactionChecker,
    TransactionResolution,
)


def say(line: str) -> None:
    # One write, so that the lines of two threads do not mix.
    os.write(1, f"{' '.join(line.split())}\n".encode())


class Handler(MessageListener):
    def __init__(self) -> None:
        self.rejected: set[bytes] = set()

    def consume(self, message: Message) -> ConsumeResult:
        topic, number, _, fate, *_ = message.body.decode().split()
        if fate == "reject" and message.delivery_attempt <= 1 and message.body not in self.rejected:
            self.rejected.add(message.body)
            say(f"rejected {topic} {number}")
            return ConsumeResult.FAILURE
        say(f"got {topic} {number}")
        return ConsumeResult.SUCCESS


class Checker(TransactionChecker):
    def check(self, message: Message) -> TransactionResolution:
        return TransactionResolution.ROLLBACK if b" rollback " in message.body else TransactionResolution.COMMIT


def send_in_transaction(producer: Producer, message: Message, fate: str) -> None:
    transaction = producer.begin_transaction()
    producer.send(message, transaction)
    try:
        if fate == "rollback":
            transaction.rollback()
        elif fate != "check":
            transaction.commit()
    except Exception:  # noqa: BLE001 (the half message is acknowledged, so the broker has to check back)
        traceback.print_exc()


def send(producer: Producer, body: str) -> None:
    topic, number, key, fate, tag, _ = body.split()
    message = Message()
    message.topic, message.body = topic, body.encode()
    message.tag = tag
    if topic.endswith("ordered"):
        message.message_group = key
    if topic.endswith("delayed"):
        message.delivery_timestamp = int(time.time()) + 5
    try:
        if topic.endswith("transactional"):
            send_in_transaction(producer, message, fate)
        else:
            producer.send(message)
        say(f"sent {topic} {number}")
    except Exception as error:  # noqa: BLE001 (the client's errors and gRPC's share no base class)
        say(f"failed {topic} {number} {error!r}")


def client_of(role: str, argument: str) -> Producer | PushConsumer:
    user = Credentials(os.environ["ACCESS_KEY"], os.environ["SECRET_KEY"])
    config = ClientConfiguration(os.environ["ENDPOINTS"], user)
    group, topics = argument.split("=")
    if role == "produce":
        return Producer(config, topics.split(","), checker=Checker(), tls_enable=True)
    subscriptions = {topic: FilterExpression(os.environ["FILTER"]) for topic in topics.split(",")}
    return PushConsumer(config, group, Handler(), subscriptions, tls_enable=True)


def main() -> None:
    clients = [client_of(sys.argv[1], argument) for argument in sys.argv[2:]]
    for client in clients:
        client.startup()
    say(f"ready {os.getpid()}")
    for line in sys.stdin:
        threading.Thread(target=send, args=(clients[0], line.strip())).start()
    for client in clients:
        client.shutdown()


# The client's threads would keep the process alive.
try:
    main()
except Exception:  # noqa: BLE001
    traceback.print_exc()
    os._exit(1)
os._exit(0)
