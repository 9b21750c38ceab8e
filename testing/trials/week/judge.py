"""Counts what each event cost the applications, and compares that with the targets."""

import math
from collections import Counter
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import NamedTuple

from .history import CUT_SECONDS, KINDS, Cause, Message, Period, topic_of

REPEATED_SHARE_MAX = 0.01
# A remoting consumer refreshes its routes and sends heartbeats every 30 s, and rebalances every 20 s.
NEW_NAME_SECONDS = 80
# It commits its offsets so often.
UNCOMMITTED_SECONDS = 5
# The applications ask for 5 s, and Python rounds down to whole ones.
DELAY_SECONDS_MIN = 3.5
# Several times a usual failover, and half of the 30 s after which a stuck client recovers by itself.
PAUSE_SECONDS_MAX = 15
# For the clients that are known to wait for such a timeout.
TIMEOUT_SECONDS_MAX = 50
# A stopped consumer's locks and unacknowledged messages are free after 60 s, and the next rebalance may be 20 s later.
DEPLOYMENT_SECONDS_MAX = 100
# For so long after a change of filters, a remoting consumer that reconnects waits for its heartbeat (docs/develop/change-filter.md).
FILTER_REMEMBERED_SECONDS = 130
GRPC_CLIENTS = ("java-grpc", "python")


class Pauses(NamedTuple):
    """The longest times from the start of a send, in seconds."""

    # Until it or a later one to its topic is acknowledged.
    producer: float
    # Until a handler is called with the message.
    consumer: float
    ordered: float


@dataclass(frozen=True)
class Cost:
    period: Period
    acknowledged: int
    lost: list[Message]
    out_of_order: list[Message]
    rolled_back: list[Message]
    early: list[Message]
    repeated: list[Message]
    refused: list[Message]
    idle_topics: list[str]
    pauses: dict[str, Pauses]


def overtaken(messages: list[Message]) -> list[Message]:
    """Ordered messages that were first handled after a later one of their key. A failed send has no place to keep."""
    newest: dict[tuple[str, int], int] = {}
    late = []
    for message in sorted((m for m in messages if m.kind == "ordered" and m.handled), key=lambda m: m.handled[0]):
        key = message.client, message.key
        newest[key] = max(newest.get(key, 0), message.number)
        if message.is_acknowledged and message.number < newest[key]:
            late.append(message)
    return late


def pauses_of(messages: list[Message], period: Period) -> Pauses:
    """`messages` are those of one client, in the order of their sends."""
    next_acknowledgement = dict.fromkeys(KINDS, math.inf)
    producer, consumer = 0.0, dict.fromkeys(KINDS, 0.0)
    for message in reversed(messages):
        if message.ended is not None and message.is_acknowledged:
            next_acknowledgement[message.kind] = message.ended
        if period.has(message.begun):
            producer = max(producer, next_acknowledgement[message.kind] - message.begun)
            # A failed send can be stored much later, when a frozen machine resumes.
            if message.is_acknowledged and message.arrived is not None:
                consumer[message.kind] = max(consumer[message.kind], message.arrived - message.begun)
    return Pauses(producer, consumer["plain"], consumer["ordered"])


def cost_of(period: Period, messages: list[Message], clients: list[str]) -> Cost:
    """A send counts in the period in which it ended. A repetition counts in those of both deliveries: either may be its cause."""
    sent = [m for m in messages if period.has(m.begun if m.ended is None else m.ended)]
    busy = {(m.client, m.kind) for m in sent if m.is_acknowledged}
    return Cost(
        period,
        acknowledged=sum(m.is_acknowledged for m in sent),
        lost=[m for m in sent if m.is_missing],
        out_of_order=[m for m in overtaken(messages) if period.has(m.handled[0])],
        rolled_back=[m for m in sent if m.fate == "rollback" and m.handled],
        early=[m for m in sent if m.kind == "delayed" and m.arrived and m.arrived < m.begun + DELAY_SECONDS_MIN],
        repeated=[m for m in messages for times in pairwise(m.handled) if any(map(period.has, times))],
        refused=[m for m in sent if not m.is_acknowledged],
        idle_topics=[topic_of(client, kind) for client in clients for kind in KINDS if (client, kind) not in busy],
        pauses={client: pauses_of([m for m in messages if m.client == client], period) for client in clients},
    )


def is_repeated_by_new_name(message: Message, names_added: list[float]) -> bool:
    """A new broker name lists only the members that have found it, and these then take the others' queues too."""
    is_remoting, first, last = bool(message.queue), message.handled[0], message.handled[-1]
    is_soon = any(added - UNCOMMITTED_SECONDS <= first and last < added + NEW_NAME_SECONDS for added in names_added)
    # An ordered queue has a lock.
    return is_remoting and is_soon and message.kind != "ordered"


def pause_bounds(client: str, period: Period, has_new_filter: bool) -> Pauses:
    """docs/develop/failover.md names the longer pauses that are allowed here."""
    usual = Pauses(PAUSE_SECONDS_MAX, PAUSE_SECONDS_MAX, PAUSE_SECONDS_MAX)
    if period.event == "cuts-in-filter":
        # A queue with the new tag may stand still until the deployment has ended.
        deployed = math.ceil(period.event_seconds) + DEPLOYMENT_SECONDS_MAX
        return Pauses(max(CUT_SECONDS.values()) + PAUSE_SECONDS_MAX, deployed, deployed)
    if period.event in CUT_SECONDS:
        of_crash = pause_bounds(client, replace(period, event="crash"), has_new_filter)
        return Pauses(*(CUT_SECONDS[period.event] + bound for bound in of_crash))
    if period.cause is Cause.APPLICATIONS:
        # Go's ordered consumer gives no lock back, so each of several deployments can lock a queue again before it has moved.
        locked = math.ceil(period.event_seconds) if (period.event, client) == ("filter", "go") else 0
        return usual._replace(consumer=DEPLOYMENT_SECONDS_MAX, ordered=locked + DEPLOYMENT_SECONDS_MAX)
    if period.cause is Cause.FAULT and (client == "go" or has_new_filter and client not in GRPC_CLIENTS):
        return usual._replace(consumer=TIMEOUT_SECONDS_MAX, ordered=TIMEOUT_SECONDS_MAX)
    if period.cause is Cause.FAULT and client in GRPC_CLIENTS:
        return usual._replace(ordered=TIMEOUT_SECONDS_MAX)
    if period.event in ("queues", "broker-name") and client not in GRPC_CLIENTS:
        return usual._replace(consumer=NEW_NAME_SECONDS)
    return usual


def long_pauses(cost: Cost, has_new_filter: bool) -> list[str]:
    roles = ("producer", "consumer", "ordered consumer")
    return [
        f"{cost.period.event}: the {role} of {client} paused for {seconds:.1f} s, more than {bound} s"
        for client, pauses in cost.pauses.items()
        for role, seconds, bound in zip(roles, pauses, pause_bounds(client, cost.period, has_new_filter), strict=True)
        if seconds > bound
    ]


def excess_failures(costs: list[Cost], failed_max: int) -> list[str]:
    """Names each topic to which more than `failed_max` sends failed in one fault."""
    return [
        f"{cost.period.event}: {failed} sends to {topic} failed, more than {failed_max}"
        for cost in costs
        if cost.period.cause is Cause.FAULT
        for topic, failed in Counter(topic_of(m.client, m.kind) for m in cost.refused).items()
        if failed > failed_max
    ]


def missed_targets(costs: list[Cost], names_added: list[float], is_quick: bool = False) -> list[str]:
    """A quick run may share a busy machine, so neither its pauses nor the doctor's findings fail it."""
    missed = []
    filter_changes = [cost.period.end for cost in costs if cost.period.event in ("filter", "cuts-in-filter")]
    for cost in costs:
        event = cost.period.event
        wrong = {
            "lost": cost.lost,
            "out of order": cost.out_of_order,
            "delivered after a rollback": cost.rolled_back,
            "early": cost.early,
        }
        if cost.period.cause is Cause.SERVERS:
            wrong["refused"] = cost.refused
            repeated = [m for m in cost.repeated if not is_repeated_by_new_name(m, names_added)]
            if len(repeated) >= REPEATED_SHARE_MAX * cost.acknowledged:
                wrong["repeated"] = repeated
        missed += [f"{event}: {len(found)} {what}, such as {found[0]}" for what, found in wrong.items() if found]
        missed += [f"{event}: no send to {topic} succeeded" for topic in cost.idle_topics]
        has_new_filter = any(0 <= cost.period.start - end < FILTER_REMEMBERED_SECONDS for end in filter_changes)
        if not is_quick:
            missed += long_pauses(cost, has_new_filter)
    if is_quick:
        return missed
    return missed + [f"at the end the doctor finds {rule}" for cost in costs[-1:] for rule in cost.period.findings]
