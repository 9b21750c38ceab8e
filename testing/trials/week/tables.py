"""The results as Markdown."""

from collections import Counter
from collections.abc import Iterable, Sequence
from statistics import median

from .history import CUT_SECONDS, Cause, Message
from .judge import Cost, Pauses

FAULTS = {
    "crash": "a process crashes",
    "freeze": "a machine freezes",
    "empty-disk": "a disk is lost",
    "kill": "a process stays down",
    "hang": "a process hangs",
    "drop": "a machine's packets are dropped",
}


def table(head: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in [head, *rows]]
    return "\n".join([lines[0], "|" + "---|" * len(head), *lines[1:]])


def cell(pauses: Iterable[Pauses]) -> str:
    return " · ".join(f"{max(seconds):.1f}" for seconds in zip(*pauses, strict=True))


def count(messages: list[Message]) -> str:
    """With the topic that has the most of them."""
    worst = Counter(f"{message.client} {message.kind}" for message in messages).most_common(1)
    return str(len(messages)) + "".join(f" ({topic}: {number})" for topic, number in worst)


def of_events(costs: list[Cost]) -> str:
    head = ["event", "seconds", "acknowledged", "lost", "out of order", "repeated", "refused"]
    rows = [
        [
            cost.period.event,
            f"{cost.period.end - cost.period.start:.0f}",
            str(cost.acknowledged),
            *(count(found) for found in (cost.lost, cost.out_of_order, cost.repeated, cost.refused)),
            cell(cost.pauses.values()),
            ", ".join(cost.period.findings) or "healthy",
        ]
        for cost in costs
    ]
    return table([*head, "longest pause: producer · consumer · ordered", "doctor"], rows)


def longest(columns: dict[str, list[Cost]], titles: dict[str, str]) -> str:
    """Each client's longest pauses in the events of each column. A column without events is left out."""
    columns = {title: column for title, column in columns.items() if column}
    rows = [
        [title, *(cell(cost.pauses[client] for cost in column) for column in columns.values())]
        for client, title in titles.items()
    ]
    return table(["client", *(f"{title} ({len(column)})" for title, column in columns.items())], rows)


def spread(seconds: Sequence[float]) -> str:
    return f"{median(seconds):.1f} ({min(seconds):.1f} to {max(seconds):.1f})"


def of_kills(systems: dict[str, list[Pauses]]) -> str:
    """The median and the range of each system's pauses, of which it has one for each kill of its leader."""
    rows = [
        [name, str(len(pauses)), *map(spread, zip(*pauses, strict=True))] for name, pauses in systems.items() if pauses
    ]
    return table(["the leader is killed", "kills", "producer, s", "consumer, s", "ordered consumer, s"], rows)


def of_cuts(costs: list[Cost], titles: dict[str, str]) -> str:
    """The longest pauses while the brokers lose each other."""
    cuts = {f"a cut of {seconds} s": event for event, seconds in CUT_SECONDS.items()}
    columns = {title: [cost for cost in costs if cost.period.event == event] for title, event in cuts.items()}
    return longest(columns, titles)


def of_pauses(costs: list[Cost], titles: dict[str, str]) -> str:
    """The table of each client's longest pauses, from the events of all weeks."""
    columns = {title: [cost for cost in costs if cost.period.event == event] for event, title in FAULTS.items()}
    columns["a planned step"] = [cost for cost in costs if cost.period.cause is Cause.SERVERS]
    return longest(columns, titles)
