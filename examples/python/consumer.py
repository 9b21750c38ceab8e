"""Prints the messages of the topic Greetings until it is interrupted."""

import os
import sys
import time

from rocketmq import ClientConfiguration, Credentials, FilterExpression, SimpleConsumer

endpoints = os.environ.get("ENDPOINTS", "127.0.0.1:8081;127.0.0.1:8082;127.0.0.1:8083")
config = ClientConfiguration(endpoints, Credentials())
consumer = SimpleConsumer(config, "python-readers", {"Greetings": FilterExpression()})
consumer.startup()
try:
    while True:
        try:
            # Up to 16 messages. One that is not acknowledged within 30 s is delivered again.
            for message in consumer.receive(16, 30):
                print(message.body.decode(), flush=True)
                consumer.ack(message)
        except Exception as error:  # noqa: BLE001 (the client's errors and gRPC's share no base class)
            print(error, file=sys.stderr)
            time.sleep(1)
except KeyboardInterrupt:
    pass
finally:
    consumer.shutdown()
