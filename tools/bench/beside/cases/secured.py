"""The recommended cluster, three synced replicas with TLS and users, beside the same files without them."""

import time
from collections.abc import Iterator
from functools import partial
from statistics import median

from beside.brokers import until
from beside.cases.peers import latency
from beside.cluster import Outcome, cluster_in, middle
from beside.generated import HOSTS, Generated, Variant
from beside.run import Case, Cell, Run, beside, row

VARIANTS = {
    "TLS and users": Variant(),
    "TLS and users, through a follower": Variant(entry=HOSTS[1]),
    "TLS alone": Variant(has_users=False),
    "open": Variant(has_tls=False, has_users=False),
}
# At the peak, the generator's own signatures and encryption take processors from the brokers. A fixed rate shows the
# brokers' cost without that effect.
RATE = 5_000
# In each round.
KILLS = 7


def loads(run: Run, variant: Variant) -> dict[str, Outcome]:
    with cluster_in(run) as cluster:
        load = partial(Generated(cluster, variant).load, "--consumers=2")
        return {f"{RATE:,} msg/s": load("--topic=PACED", rate=run.size(RATE)), "the peak": load()}


def measure(run: Run) -> Iterator[Cell]:
    rounds = dict(zip(VARIANTS, run.in_turn(*(partial(loads, run, one) for one in VARIANTS.values())), strict=True))
    for name, own in rounds.items():
        for load in own[0]:
            table = f"The recommended cluster, with consumers: {load}"
            outcome = middle([one[load] for one in own])
            ratios = [one[load].per_cpu / base[load].per_cpu for one, base in zip(own, rounds["open"], strict=True)]
            yield from row(table, name, {"msg/s": outcome.rate, "msg/CPU-s": outcome.per_cpu,
                                         "ratio to open": median(ratios), "p99, ms": outcome.send["p99"],
                                         "limit": outcome.limit})
            if outcome.limit == "rate":
                yield Cell(table, name, "end to end: p50 / p99, ms", latency(outcome))


def failover_ms(run: Run, variant: Variant) -> float:
    """The median time from the leader's kill to the next acknowledgement, for a producer that sends to a follower."""
    with cluster_in(run) as cluster:
        generated = Generated(cluster, variant)
        generated.admin("updateTopic", "-t", "BENCH")
        leader = cluster.servers[0]
        pauses = []

        def leads_again() -> bool:
            generated.admin("waitForReplica")
            generated.admin("transferLeader", "-i", "n0")
            return generated.is_ready()

        with generated.connect() as connection:
            send = partial(connection.send, "BENCH", 0, b"x" * 1024)
            for _ in range(run.size(KILLS)):
                for _ in range(300):
                    send()
                begin = time.monotonic()
                leader.process.kill()
                until("an acknowledgement", send, cluster.servers, 0)
                pauses.append(1e3 * (time.monotonic() - begin))
                leader.kill()
                leader.start()
                until("the preferred leader", leads_again, cluster.servers, 0.2)
        return median(pauses)


def failover(run: Run) -> Iterator[Cell]:
    variants = Variant(entry=HOSTS[1]), Variant(has_tls=False, has_users=False, entry=HOSTS[1])
    secured, plain = run.in_turn(*(partial(failover_ms, run, one) for one in variants))
    return beside("The recommended cluster: from the leader's kill to an acknowledgement, ms", "TLS and users",
                  secured, "open", plain)


CASES = [Case("secured/cost", 240, measure), Case("secured/failover", 90, failover)]
