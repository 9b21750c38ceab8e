"""What an operator waits for: mqadmin's commands and the console's pages, near the cluster and far from it."""

import http.client
import itertools
import json
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from beside.brokers import UPDATE_OFFSET, Refused, until
from beside.cluster import SYNCED, Cluster, cluster_in, free_port, group
from beside.features.pipeline import request
from beside.features.session import QUEUES, Session, group_request, new_name, sends, topic_request
from beside.processes import Server, output_of, tied
from beside.run import Cell, Figures, Run
from beside.zones import Zones

TOPICS = [300, 3_000]
ROUND_TRIP_MS = 30
# What takes longer is ended.
PATIENCE_SECONDS = 8
TOO_SLOW = f"over {PATIENCE_SECONDS * 1000:,}"


class Question(NamedTuple):
    """The words of a command or the path of a page, and a text that a complete answer has. LAST is the last topic."""

    words: str
    answer: str


COMMANDS = [
    Question("topicStatus -t T1", "bench"),
    Question("topicRoute -t T1", "bench"),
    Question("consumerProgress -g T1a", "T1"),
    Question("updateTopic -t New -c DefaultCluster", "success"),
    Question("updateSubGroup -g New -c DefaultCluster", "success"),
    Question("deleteTopic -t New -c DefaultCluster", "success"),
    Question("sendMessage -t T2 -p x", "SEND_OK"),
    Question("queryMsgByKey -t T1 -k key", "7F000001"),
    Question("tail -t T1 --exit", "xxx"),
    Question("resetOffsetByTime -g T2a -t T2 -s now", "bench"),
    Question("deadLetters -g T1a", ""),
    Question("raftStatus", "LEADER"),
    Question("clusterList", "bench"),
    Question("topicList", "LAST"),
    Question("topicList -c", "LASTb"),
    Question("consumerProgress", "LASTb"),
    Question("statsAll", "LASTb"),
    Question("brokerConsumeStats -b bench", "LASTb"),
    Question("exportResources", "LASTb"),
    Question("exportMetadata -c DefaultCluster -f export", "success"),
    Question("doctor", ""),
]
PAGES = [
    Question("overview", "bench"),
    Question("broker?name=bench&sort=rate", "bench"),
    Question("topics", "T1"),
    Question("topics?text=LAST", "LAST"),
    Question("topic?name=T1", "T1a"),
    Question("topic-size?name=T1", ""),
    Question("groups", "total"),
    Question("groups?text=LASTb", "LASTb"),
    Question("group?name=T1a", "T1"),
    Question("search?topic=T1", "7F000001"),
    Question("search?topic=T1&by=key&text=key", "7F000001"),
    Question("reset?group=T1a&topic=T1&time=0", "bench"),
    Question("dead-letters", "total"),
    Question("delayed", ""),
    Question("consumers", "total"),
    Question("producers", "total"),
    Question("configuration", "flushDiskType"),
]


def add_topics(cluster: Cluster, numbers: range) -> str:
    """Each has two messages in each queue, and two consumer groups that have read one. Returns the last topic."""
    topics = [f"T{number}" for number in numbers]
    groups = [{"topic": topic, "consumerGroup": topic + letter} for topic in topics for letter in "ab"]
    with Session(cluster.leader()) as session:
        session.run([topic_request(topic) for topic in topics])
        session.run([group_request(names["consumerGroup"]) for names in groups])
        session.run([topic_request(f"%RETRY%{names['consumerGroup']}", 1) for names in groups])
        session.run([send for topic in topics for send in sends(topic, 2 * QUEUES, 200, lambda _: {"KEYS": "key"})])
        session.run([request(UPDATE_OFFSET, {**names, "queueId": queue, "commitOffset": 1})
                     for names in groups for queue in range(QUEUES)])
    route = [cluster.run.programs / "mqadmin", "topicRoute", "-t", f"%RETRY%{topics[-1]}b", "-n", cluster.namesrv]
    until("the route of the last topic", lambda: output_of(*route), cluster.servers, 0.2)
    return topics[-1]


def run_command(cluster: Cluster, build: Path, words: str) -> str:
    command = tied([build / "mqadmin", *words.split(), "-n", cluster.namesrv])
    done = subprocess.run(command, cwd=cluster.directory, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                          timeout=PATIENCE_SECONDS, check=False)
    # The doctor warns of a cluster without users, and of groups without consumers.
    if done.returncode and (words, done.returncode) != ("doctor", 1):
        raise Refused(f"{done.stdout[-1000:]}{done.stderr}mqadmin {words} failed with status {done.returncode}")
    return done.stdout


def get_page(port: int, path: str) -> str:
    with closing(http.client.HTTPConnection("127.0.0.1", port, PATIENCE_SECONDS)) as console:
        console.request("GET", f"/api/{path}")
        response = console.getresponse()
        text = response.read().decode()
    if response.status != http.client.OK:
        raise Refused(f"the page {path} has status {response.status}: {text}")
    return text


def is_late(page: str) -> bool:
    """The console responds without the data of a broker for which it has waited too long."""
    parts = json.loads(page)
    return isinstance(parts, dict) and bool(parts.get("late"))


@contextmanager
def console_of(cluster: Cluster, build: Path) -> Iterator[int]:
    """Gives the port of a new console."""
    port, file = free_port(), cluster.directory / "console.conf"
    file.write_text(f"namesrvAddr={cluster.namesrv}\nbindAddress=127.0.0.1\nlistenPort={port}\n")
    console = Server([build / "mqconsole", "-c", file], cluster.directory)
    try:
        until("the console", lambda: get_page(port, "session"), [console])
        yield port
    finally:
        console.kill()


def milliseconds(ask: Callable[[str], str], question: Question, last: str, is_page: bool = False) -> float | str:
    """The time until a complete answer. A browser asks again for a page that is not complete."""
    words, wanted = (text.replace("LAST", last) for text in question)
    begin = time.perf_counter()
    while time.perf_counter() - begin < PATIENCE_SECONDS:
        try:
            answer = ask(words)
        except (subprocess.TimeoutExpired, TimeoutError):
            break
        if wanted in answer and not (is_page and is_late(answer)):
            return (time.perf_counter() - begin) * 1e3
        if not is_page:
            raise Refused(f"{answer[-1000:]}the output of {words} lacks {wanted}")
        time.sleep(0.1)
    return TOO_SLOW


def commands(cluster: Cluster, last: str, build: Path) -> Figures:
    # A second creation of one topic would change nothing.
    name = new_name()

    def ask(words: str) -> str:
        return run_command(cluster, build, words.replace("New", name))

    return {f"`{question.words}`": milliseconds(ask, question, last) for question in COMMANDS}


def pages(cluster: Cluster, last: str, build: Path) -> Figures:
    """The first visit of each page, in a console that has just started."""
    with console_of(cluster, build) as port:
        return {f"`{page.words}`": milliseconds(partial(get_page, port), page, last, is_page=True) for page in PAGES}


def measure(run: Run) -> Iterator[Cell]:
    with cluster_in(run) as cluster:
        zones = Zones(cluster)
        # A workstation has Ethernet's packets, of which TCP sends only ten in its first round trip.
        output_of("ip", "link", "set", "dev", "wire3", "mtu", 1500)
        cluster.hosts, cluster.address = cluster.hosts[:1] * 3, cluster.hosts[0].address
        cluster.start_name_server(cluster.hosts[0].enter)
        cluster.start(group(cluster.hosts), SYNCED)
        sizes = [run.size(count) for count in TOPICS]
        for before, count in itertools.pairwise([0, *sizes]):
            zones.set_network()
            last = add_topics(cluster, range(before, count))
            for round_trip_ms in 0, run.size(ROUND_TRIP_MS):
                zones.set_network(clients_round_trip_ms=round_trip_ms)
                for table, times_of in ("The commands of mqadmin", commands), ("The pages of the console", pages):
                    sides = {name: partial(times_of, cluster, last, build) for name, build in run.builds.items()}
                    yield from run.compare(f"{table}, {count:,} topics, round trip {round_trip_ms} ms: ms", sides)
