"""What one operation of each feature costs a synced master, three synced replicas, and RocketMQ with its defaults."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from beside.brokers import Keys
from beside.cluster import SYNCED, Cluster, cluster_in, group, master
from beside.features.loads import KEYS, LOADS
from beside.features.session import QUEUES, Session
from beside.processes import exact_cpu_seconds, thread_nanoseconds
from beside.rocketmq import RocketMQ
from beside.run import Cell, Figures, Run
from beside.steady import COMPILERS

TABLE = "Each feature through remoting: the brokers' CPU time for one operation, µs. Only Trireme syncs"
LAYOUTS = {"one server": master, "three replicas": group}
# A JVM gets all loads so often before they count.
WARMUPS = 2
# From its first transaction on, this thread of RocketMQ can spin (apache/rocketmq#10966). So that load comes last.
SPINNING, LAST_LOAD = "TransactionalOp", "a transaction"


def working_seconds(cluster: Cluster) -> float:
    """The CPU time of the brokers so far, without the threads that serve no request."""
    others = (thread_nanoseconds(server.process.pid, [*COMPILERS, SPINNING]) for server in cluster.servers)
    return exact_cpu_seconds(cluster.servers) - sum(one.total() for one in others) / 1e9


def cost_of(cluster: Cluster, session: Session, name: str) -> Figures:
    load = LOADS[name]
    # Each queue needs a message.
    count = max(cluster.run.size(load.operations), QUEUES)
    try:
        work = load.prepare(session, count)
        before = working_seconds(cluster)
        work()
        return {name: max(0, working_seconds(cluster) - before) * 1e6 / count}
    except (OSError, RuntimeError) as error:
        raise RuntimeError(f"{name}: {error}") from error


def start_trireme(build: Path, layout: Callable[[], list[Keys]], cluster: Cluster) -> None:
    cluster.start(layout(), {**KEYS, **SYNCED}, [build / "mqbroker"])


def start_rocketmq(cluster: Cluster) -> None:
    RocketMQ().start_with(cluster, master(), {**KEYS, "timerWheelEnable": "true"})


def enter(run: Run, stack: ExitStack, start: Callable[[Cluster], None]) -> Callable[[str], Figures]:
    """Starts brokers that run as long as the stack. Returns a function that measures the load with a name on them."""
    cluster = stack.enter_context(cluster_in(run))
    start(cluster)
    leader = stack.enter_context(cluster.steady_leader())
    return partial(cost_of, cluster, stack.enter_context(Session(leader)))


def measure(run: Run) -> Iterator[Cell]:
    """All brokers take turns within each load."""
    names = sorted(LOADS, key=lambda name: name == LAST_LOAD)
    warmups = 0 if run.is_smoke else WARMUPS
    with ExitStack() as stack:
        # The other brokers start later, because they would close a connection that idles during this warm-up.
        rocketmq = enter(run, stack, start_rocketmq)
        for name in names[:-1] * warmups:
            rocketmq(name)
        costs, ratios = {}, [(kind, RocketMQ.name) for kind in LAYOUTS]
        for kind, layout in LAYOUTS.items():
            costs[kind] = enter(run, stack, partial(start_trireme, run.programs, layout))
            if run.baseline:
                costs[f"{kind}, other build"] = enter(run, stack, partial(start_trireme, run.baseline, layout))
                ratios.append((kind, f"{kind}, other build"))
        costs[RocketMQ.name] = rocketmq
        for name in names:
            for _ in range(warmups if name == LAST_LOAD else 0):
                rocketmq(name)
            yield from run.compare(TABLE, {side: partial(cost, name) for side, cost in costs.items()}, ratios)
