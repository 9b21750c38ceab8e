"""One load for each feature of the remoting protocol.

A load prepares a broker for so many operations, and returns the work that is timed. The work fails unless the broker
has carried out every operation.
"""

import json
import struct
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from beside.brokers import PULL, UPDATE_OFFSET, Keys
from beside.features.pipeline import ONE_WAY, Record, Response, request
from beside.features.session import (
    BROKER_NAME,
    QUEUES,
    Properties,
    Session,
    expect,
    group_request,
    new_name,
    now_ms,
    plain,
    properties_text,
    send_request,
    sends,
    topic_request,
    wait_for,
    window_for,
)

# Source: RocketMQ `RequestCode` and `ResponseCode`.
QUERY_MESSAGE, QUERY_OFFSET, SEARCH_OFFSET, HEARTBEAT, SEND_BACK, END_TRANSACTION, LOCK = 12, 14, 29, 34, 36, 37, 41
DELETE_GROUP, DELETE_TOPIC, POP, ACK, CHANGE_INVISIBLE_TIME = 207, 215, 200050, 200051, 200053
PULL_NOT_FOUND, PULL_RETRY_IMMEDIATELY, QUERY_NOT_FOUND, POLLING_TIMEOUT = 19, 20, 22, 210
# The loads need SQL92, and wait for the first three delay levels.
KEYS = {"enablePropertyFilter": "true", "messageDelayLevel": "1s 1s 1s 1s"}
# A broker is asked so rarely for messages that are not due yet that the questions cost it nearly nothing.
LONG_PAUSE = 0.05
BATCH, TAGS, HOUR_MS = 32, 1000, 3_600_000

Work = Callable[[], object]


class Load(NamedTuple):
    operations: int
    prepare: Callable[[Session, int], Work]


def keyed(number: int) -> Mapping[str, object]:
    return {"KEYS": f"a{number} b{number} c{number}", **{f"name{one}": "value" for one in range(20)}}


def labelled(number: int) -> Mapping[str, object]:
    return {"KEYS": f"k{number}", "TAGS": f"t{number // QUEUES % TAGS}", "n": number // QUEUES % TAGS}


def stores(session: Session, topic: str, requests: Sequence[bytes], count: int, window: int, pause: float) -> None:
    session.run(requests, window)
    session.wait_until_stored(topic, count, pause)


def send(session: Session, count: int, size: int = 200, properties: Properties = plain, pause: float = 0.002) -> Work:
    topic = session.new_topic()
    return partial(stores, session, topic, sends(topic, count, size, properties), count, window_for(size), pause)


def send_batches(session: Session, count: int) -> Work:
    def message() -> bytes:
        """Source: RocketMQ `MessageDecoder.encodeMessage`."""
        body, text = b"x" * 200, properties_text({}).encode()
        head = struct.pack(">5i", 22 + len(body) + len(text), 0, 0, 0, len(body))
        return head + body + struct.pack(">h", len(text)) + text

    topic = session.new_topic()
    bodies = [b"".join(message() for _ in range(min(BATCH, count - first))) for first in range(0, count, BATCH)]
    batches = [send_request(topic, number % QUEUES, body, {}, is_batch=True) for number, body in enumerate(bodies)]
    return partial(stores, session, topic, batches, count, 16, 0.002)


def timers(session: Session, count: int) -> Work:
    # RocketMQ rounds a time down to a second, and must not deliver these at once.
    return send(session, count, properties=lambda _: {"TIMER_DELAY_MS": 2000}, pause=LONG_PAUSE)


def transactions(session: Session, count: int) -> Work:
    topic = session.new_topic()
    halves = sends(topic, count, properties=lambda _: {"TRAN_MSG": "true", "PGROUP": "producers"})

    def commit(half: dict[str, str]) -> bytes:
        return request(END_TRANSACTION, {
            "topic": topic, "producerGroup": "producers", "tranStateTableOffset": half["queueOffset"],
            "commitLogOffset": int(half["msgId"][-16:], 16), "commitOrRollback": 8, "fromTransactionCheck": "false",
            "msgId": half["transactionId"]})

    return lambda: stores(session, topic, [commit(half.fields()) for half in session.run(halves)], count, 256, 0.002)


def heartbeat(groups: Sequence[str], topic: str, kind: str = "TAG", expression: str = "*") -> bytes:
    subscription = {"topic": topic, "expressionType": kind, "subString": expression, "subVersion": 1, "tagsSet": [],
                    "codeSet": [], "classFilterMode": False}
    consumers = [{"groupName": group, "consumeFromWhere": "CONSUME_FROM_LAST_OFFSET", "messageModel": "CLUSTERING",
                  "consumeType": "CONSUME_PASSIVELY", "subscriptionDataSet": [subscription]} for group in groups]
    body = {"clientID": "client", "producerDataSet": [], "consumerDataSet": consumers}
    return request(HEARTBEAT, {}, json.dumps(body).encode())


def pulled(session: Session, topic: str, group: str, kind: str = "TAG", expression: str = "*") -> list[Record]:
    """Reads each queue to its end. As with Java's consumers, an SQL92 filter comes with the heartbeat."""
    fields = {"consumerGroup": group, "topic": topic, "maxMsgNums": BATCH, "sysFlag": 4 if kind == "TAG" else 0,
              "commitOffset": 0, "suspendTimeoutMillis": 0, "subscription": expression, "subVersion": 1,
              "expressionType": kind}
    records: list[Record] = []
    for queue in range(QUEUES):
        offset, end = 0, 1
        while offset < end:
            response = session.one(PULL, {**fields, "queueId": queue, "queueOffset": offset}, [PULL_RETRY_IMMEDIATELY])
            offsets = response.fields()
            offset, end = int(offsets["nextBeginOffset"]), int(offsets["maxOffset"])
            records += response.records()
    return records


def pull(session: Session, count: int, size: int = 200) -> Work:
    topic, group = session.backlog(count, size), session.new_group()
    return lambda: expect("pulled messages", len(pulled(session, topic, group)), count)


def pull_filtered(kind: str, expression: str, session: Session, count: int) -> Work:
    """An operation is a message that the broker has looked at."""
    topic, group = session.backlog(count, properties=labelled), session.new_group()
    session.run([heartbeat([group], topic, kind, expression)])
    matching = sum(labelled(number)["n"] == 7 for number in range(count))
    return lambda: expect("matching messages", len(pulled(session, topic, group, kind, expression)), matching)


def receipts(popped: Response) -> list[Keys]:
    """The fields that name each delivery. Source: RocketMQ `ExtraInfoUtil`."""
    if not popped.body:
        return []
    fields = popped.fields()
    starts = {int(queue): start for _, queue, start in map(str.split, fields["startOffsetInfo"].split(";"))}
    pop = f"{fields['popTime']} {fields['invisibleTime']} {fields['reviveQid']} 0 {BROKER_NAME}"
    return [{"queueId": queue, "offset": offset, "extraInfo": f"{starts[queue]} {pop} {queue} {offset}"}
            for queue, offset, _ in popped.records()]


def pop(session: Session, count: int, batch: int = BATCH, consumers: int = 8, order: str = "false",
        retries: bool = False) -> Work:
    """Acknowledges each message, or asks for it again in an hour."""
    names = {"topic": session.backlog(count), "consumerGroup": session.new_group()}
    pops = {**names, "queueId": -1, "maxMsgNums": batch, "invisibleTime": 60_000, "pollTime": 0, "initMode": 0,
            "expType": "TAG", "exp": "*", "order": order}
    code, answers = (CHANGE_INVISIBLE_TIME, {**names, "invisibleTime": HOUR_MS}) if retries else (ACK, names)
    delivered: list[Keys] = []

    def has_all() -> bool:
        while len(delivered) < count:
            requests = [request(POP, {**pops, "bornTime": now_ms()})] * consumers
            responses = session.run(requests, harmless=[PULL_NOT_FOUND, POLLING_TIMEOUT])
            if not (some := [receipt for response in responses for receipt in receipts(response)]):
                return False
            session.run([request(code, {**answers, **receipt}) for receipt in some])
            delivered.extend(some)
        expect("popped messages", len({(one["queueId"], one["offset"]) for one in delivered}), count)
        return True

    return partial(wait_for, "the messages of POP", has_all)


def send_back(session: Session, count: int) -> Work:
    topic, group = session.backlog(count), session.new_group()
    fields = {"group": group, "delayLevel": 0, "originTopic": topic, "unitMode": "false", "maxReconsumeTimes": 16}
    requests = [request(SEND_BACK, {**fields, "offset": one.physical_offset}) for one in pulled(session, topic, group)]

    def work() -> None:
        session.run(requests)
        session.wait_until_stored(f"%RETRY%{group}", count, LONG_PAUSE, queues=1)

    return work


def find_by_key(session: Session, count: int) -> Work:
    topic = session.backlog(10 * count, properties=labelled)
    fields = {"topic": topic, "maxNum": 32, "beginTimestamp": 0, "endTimestamp": now_ms() + HOUR_MS}
    last = {**fields, "key": f"k{10 * count - 1}"}
    wait_for("the index", lambda: session.one(QUERY_MESSAGE, last, [QUERY_NOT_FOUND]).body)
    requests = [request(QUERY_MESSAGE, {**fields, "key": f"k{7 * number}"}) for number in range(count)]
    return lambda: expect("keys that were found", sum(bool(one.body) for one in session.run(requests, 16)), count)


def find_by_time(session: Session, count: int) -> Work:
    topic = session.new_topic()
    messages, first = sends(topic, 2 * count), now_ms()
    stores(session, topic, messages, len(messages), 16, 0.002)
    span = now_ms() - first + 1
    times = [first + number * span // (count - 1) for number in range(count)]
    requests = [request(SEARCH_OFFSET, {"topic": topic, "queueId": number % QUEUES, "timestamp": moment})
                for number, moment in enumerate(times)]

    def work() -> None:
        offsets = [int(one.fields()["offset"]) for one in session.run(requests, 16)]
        expect("the first and the last offset", (min(offsets), max(offsets) >= len(messages) // QUEUES - 1), (0, True))

    return work


def commits(flag: int, session: Session, count: int) -> Work:
    """RocketMQ may carry them out in another order. So the last one has a queue of its own."""
    names = {"topic": session.backlog(count), "consumerGroup": session.new_group()}
    places = [*((1 + number % (QUEUES - 1), 1 + number // QUEUES) for number in range(count - 1)), (0, 1)]
    requests = [request(UPDATE_OFFSET, {**names, "queueId": queue, "commitOffset": offset}, flag=flag)
                for queue, offset in places]

    def is_committed() -> bool:
        return session.one(QUERY_OFFSET, {**names, "queueId": 0}, [QUERY_NOT_FOUND]).fields().get("offset") == "1"

    def work() -> None:
        if flag == ONE_WAY:
            session.socket.sendall(b"".join(requests))
        else:
            session.run(requests)
        wait_for("the last commit", is_committed, 0.002)

    return work


def heartbeats(session: Session, count: int) -> Work:
    beat = heartbeat([new_name() for _ in range(20)], session.new_topic())
    # The first one creates the groups and their retry topics.
    session.run([beat])
    return partial(session.run, [beat] * count, 16)


def locks(session: Session, count: int) -> Work:
    topic, owner = session.new_topic(), {"consumerGroup": session.new_group(), "clientId": "client"}
    queues = ({"topic": topic, "brokerName": BROKER_NAME, "queueId": number % QUEUES} for number in range(count))
    requests = [request(LOCK, {}, json.dumps({**owner, "mqSet": [queue]}).encode()) for queue in queues]
    return lambda: expect("granted locks", sum(b"queueId" in one.body for one in session.run(requests, 16)), count)


def create(request_for: Callable[[str], bytes], session: Session, count: int) -> Work:
    return partial(session.run, [request_for(new_name()) for _ in range(count)], 1)


def delete_topics(session: Session, count: int) -> Work:
    return partial(session.run, [request(DELETE_TOPIC, {"topic": session.filled(QUEUES)}) for _ in range(count)], 1)


def delete_groups(session: Session, count: int) -> Work:
    groups = [{"groupName": session.new_group(), "cleanOffset": "true"} for _ in range(count)]
    return partial(session.run, [request(DELETE_GROUP, group) for group in groups], 1)


def idle(_: Session, count: int) -> Work:
    return partial(time.sleep, count / 1000)


LOADS = {
    "send 16 B": Load(20_000, partial(send, size=16)),
    "send 1 KiB": Load(20_000, partial(send, size=1 << 10)),
    "send 1 MiB": Load(50, partial(send, size=1 << 20)),
    "send with 3 keys and 20 properties": Load(10_000, partial(send, properties=keyed)),
    "send in batches of 32": Load(40_000, send_batches),
    "pull": Load(20_000, pull),
    "pull 64 KiB": Load(1_000, partial(pull, size=64 << 10)),
    "pull one tag of 1,000": Load(40_000, partial(pull_filtered, "TAG", "t7")),
    "pull by SQL92": Load(40_000, partial(pull_filtered, "SQL92", "n = 7")),
    "POP and acknowledge": Load(10_000, pop),
    "POP, one message at a time": Load(500, partial(pop, batch=1, consumers=1)),
    "POP in order": Load(10_000, partial(pop, order="true")),
    "POP and retry": Load(10_000, partial(pop, retries=True)),
    "a delay level of 1 s": Load(20_000, partial(send, properties=lambda _: {"DELAY": 1}, pause=LONG_PAUSE)),
    "a timer of 2 s": Load(20_000, timers),
    "a transaction": Load(10_000, transactions),
    "send back": Load(10_000, send_back),
    "find by key": Load(4_000, find_by_key),
    "find by time": Load(4_000, find_by_time),
    "commit an offset": Load(20_000, partial(commits, 0)),
    "commit an offset one-way": Load(20_000, partial(commits, ONE_WAY)),
    "a heartbeat of 20 groups": Load(1_000, heartbeats),
    "lock a queue": Load(4_000, locks),
    "create a topic": Load(100, partial(create, topic_request)),
    "create a consumer group": Load(100, partial(create, group_request)),
    "delete a topic": Load(20, delete_topics),
    "delete a consumer group": Load(50, delete_groups),
    "a millisecond without requests": Load(500, idle),
}
