"""Records the answers of RocketMQ's proxy to a list of calls: record.py HOST:PORT > broker/tests/serving/grpc/recorded.txt

The proxy is one of version 5.5.0 in local mode, with `recallMessageEnable=true` and a new store. The group `consumers` must exist, and the
topics Normal, Fifo, Delay and Deals, each with one queue and the attribute `message.type` NORMAL, FIFO, DELAY and TRANSACTION."""

import queue
import sys

import grpc
from google.protobuf.duration_pb2 import Duration
from rocketmq.grpc_protocol import definition_pb2 as d
from rocketmq.grpc_protocol import service_pb2 as s
from rocketmq.grpc_protocol.service_pb2_grpc import MessagingServiceStub

HEADER = """\
# Calls to the proxy of RocketMQ 5.5.0 in its local mode, and its answers. testing/interop/scripts/record.py has written this.
# METHOD what the call is about
# > the request as protobuf, in hex; $0 in it stands for the handle of the first received message
# < a message of the answer; ! the status of gRPC, if there is no answer
"""
METADATA = [("x-mq-client-id", "golden"), ("x-mq-language", "PYTHON"), ("x-mq-client-version", "5.1.2")]
ID = "01ABCDEF000000000000000000000000000"
ENDPOINTS = d.Endpoints(scheme=1, addresses=[d.Address(host="10.1.1.1", port=8081)])


def named(name):
    return d.Resource(name=name)


def message(topic="Normal", body=b"hello", number="1", kind=1, properties=None, **system):
    system = d.SystemProperties(message_id=number and ID + number, message_type=kind, born_host="me", queue_id=0, **system)
    return d.Message(topic=named(topic), body=body, user_properties=properties or {}, system_properties=system)


def ordered(**system):
    return message(topic="Fifo", kind=2, **system)


def send(*messages):
    return s.SendMessageRequest(messages=messages)


def queue_of(topic):
    return d.MessageQueue(topic=named(topic), id=0, permission=3, broker=d.Broker(name="broker-a", id=0, endpoints=ENDPOINTS))


def receive(topic="Normal", hidden=30, kind=1, expression="*"):
    return s.ReceiveMessageRequest(
        group=named("consumers"), message_queue=queue_of(topic), filter_expression=d.FilterExpression(type=kind, expression=expression),
        batch_size=1, invisible_duration=Duration(seconds=hidden), auto_renew=False, long_polling_timeout=Duration(seconds=5))


def acknowledge(handle):
    entry = s.AckMessageEntry(message_id="m", receipt_handle=handle)
    return s.AckMessageRequest(group=named("consumers"), topic=named("Normal"), entries=[entry])


def hide(seconds):
    return s.ChangeInvisibleDurationRequest(
        group=named("consumers"), topic=named("Normal"), receipt_handle="$1", invisible_duration=Duration(seconds=seconds), message_id="m")


def end(transaction):
    return s.EndTransactionRequest(topic=named("Deals"), message_id="m", transaction_id=transaction, resolution=1, source=1)


def route(topic):
    return s.QueryRouteRequest(topic=named(topic), endpoints=ENDPOINTS)


def assignment(topic):
    return s.QueryAssignmentRequest(topic=named(topic), group=named("consumers"), endpoints=ENDPOINTS)


def settings(kind, **role):
    agent = d.UA(language=6, version="5.1.2")
    return s.TelemetryCommand(
        settings=d.Settings(client_type=kind, access_point=ENDPOINTS, request_timeout=Duration(seconds=3), user_agent=agent, **role))


ALL = d.FilterExpression(type=1, expression="*")
SUBSCRIPTION = d.Subscription(
    group=named("consumers"), subscriptions=[d.SubscriptionEntry(topic=named("Normal"), expression=ALL)],
    long_polling_timeout=Duration(seconds=20))

STEPS = [
    ("QueryRoute", "a route", route("Normal")),
    ("QueryRoute", "the route of an ordered topic", route("Fifo")),
    ("QueryRoute", "the route of an unknown topic", route("Unknown")),
    ("QueryRoute", "the route of a system topic", route("SCHEDULE_TOPIC_XXXX")),
    ("QueryRoute", "the route of a topic without a name", route("")),
    ("Telemetry", "a producer's settings", settings(1, publishing=d.Publishing(topics=[named("Normal")]))),
    ("Telemetry", "a simple consumer's settings", settings(3, subscription=SUBSCRIPTION)),
    ("Heartbeat", "a consumer's heartbeat", s.HeartbeatRequest(group=named("consumers"), client_type=3)),
    ("QueryAssignment", "the assignment of a consumer", assignment("Normal")),
    ("QueryAssignment", "the assignment for an unknown topic", assignment("Unknown")),
    ("SendMessage", "a message", send(message(tag="blue", keys=["k1", "k2"], properties={"color": "red"}))),
    ("SendMessage", "a send without messages", send()),
    ("SendMessage", "a message without a body", send(message(body=b""))),
    ("SendMessage", "a message without an id", send(message(number=""))),
    ("SendMessage", "a tag with a bar", send(message(tag="a|b"))),
    ("SendMessage", "a blank tag", send(message(tag=" "))),
    ("SendMessage", "a blank key", send(message(keys=[" "]))),
    ("SendMessage", "a reserved property", send(message(properties={"TAGS": "x"}))),
    ("SendMessage", "an ordered message for an ordinary topic", send(message(kind=2, message_group="g"))),
    ("SendMessage", "an ordinary message for an ordered topic", send(message(topic="Fifo"))),
    ("SendMessage", "an ordered message", send(ordered(message_group="g"))),
    ("SendMessage", "a message group of 64 bytes", send(ordered(message_group="g" * 64))),
    ("SendMessage", "a message for an unknown topic", send(message(topic="Unknown"))),
    ("SendMessage", "messages for two topics", send(message(), ordered(message_group="g"))),
    ("ReceiveMessage", "a message", receive()),
    ("AckMessage", "an acknowledgement", acknowledge("$0")),
    ("AckMessage", "the same acknowledgement", acknowledge("$0")),
    ("AckMessage", "an acknowledgement with garbage", acknowledge("garbage")),
    ("ReceiveMessage", "a receive that finds nothing", receive()),
    ("ReceiveMessage", "a receive that hides for 9 s", receive(hidden=9)),
    ("ReceiveMessage", "a receive with a malformed condition", receive(kind=2, expression="a = = 1")),
    ("ReceiveMessage", "a receive from an unknown topic", receive(topic="Unknown")),
    ("SendMessage", "another message", send(message(number="2"))),
    ("ReceiveMessage", "its delivery", receive()),
    ("ChangeInvisibleDuration", "a longer invisible time", hide(60)),
    ("ChangeInvisibleDuration", "an invisible time of 13 h", hide(13 * 3600)),
    ("EndTransaction", "the end of an unknown transaction", end("garbage")),
    ("EndTransaction", "the end of a transaction without an id", end("")),
    ("RecallMessage", "a recall with garbage", s.RecallMessageRequest(topic=named("Delay"), recall_handle="garbage")),
    ("NotifyClientTermination", "a consumer's termination", s.NotifyClientTerminationRequest(group=named("consumers"))),
    ("PullMessage", "a pull", s.PullMessageRequest(
        group=named("consumers"), message_queue=queue_of("Normal"), offset=0, batch_size=1, filter_expression=ALL,
        long_polling_timeout=Duration(seconds=5))),
    ("GetOffset", "an offset", s.GetOffsetRequest(group=named("consumers"), message_queue=queue_of("Normal"))),
]


def filled(request, handles):
    """The request with the handles that this run got."""
    for entry in getattr(request, "entries", [request]):
        handle = getattr(entry, "receipt_handle", "")
        if handle.startswith("$"):
            entry.receipt_handle = handles[int(handle[1:])]
    return request


def main():
    stub, handles, said = MessagingServiceStub(grpc.insecure_channel(sys.argv[1])), [], queue.Queue()
    # The proxy knows a client for as long as this stream is open.
    settled = stub.Telemetry(iter(said.get, None), metadata=METADATA)
    print(HEADER)
    for method, title, request in STEPS:
        print(f"{method} {title}\n> {request.SerializeToString().hex()}")
        try:
            if method == "Telemetry":
                said.put(request)
                answers = [next(settled)]
            else:
                answer = getattr(stub, method)(filled(request, handles), metadata=METADATA, timeout=15)
                answers = list(answer) if method in ("ReceiveMessage", "PullMessage") else [answer]
        except grpc.RpcError as error:
            print(f"! {error.code().value[0]}")
            continue
        for answer in answers:
            if method == "ReceiveMessage" and answer.HasField("message"):
                handles.append(answer.message.system_properties.receipt_handle)
            print(f"< {answer.SerializeToString().hex()}")
    sys.stdout.flush()
    # The stream keeps a thread alive.
    __import__("os")._exit(0)


if __name__ == "__main__":
    main()
