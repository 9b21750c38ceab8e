"""Warms a JVM up until its rate has stopped rising. On few cores its compiler may need minutes."""

import shutil
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import mean

from beside.cluster import Outcome
from beside.processes import thread_nanoseconds
from beside.run import Run

# Each load lasts so long after its warm-up.
SECONDS = 15
LOADS_MAX = 16
# A steady rate rises by no more from one pair of loads to the next, and the four loads differ by no more.
RISE_MAX = 1.05
SPREAD_MAX = 1.25
# A rate can also be flat because the compilers are far behind. They may use this share of a core during the last load.
COMPILING_MAX = 0.1
COMPILERS = ("C1 Compiler", "C2 Compiler")
# A broker refuses sends when its disk is nearly full, which must not count as its result.
FREE_BYTES_MIN = 10 * 10**9


def is_steady(rates: Sequence[float]) -> bool:
    last = rates[-4:]
    return len(last) == 4 and mean(last[2:]) <= RISE_MAX * mean(last[:2]) and max(last) <= SPREAD_MAX * min(last)


def compiler_nanoseconds() -> Counter[str]:
    """The CPU time so far of each JIT compiler thread in the servers and the load program."""
    used: Counter[str] = Counter()
    for pid in Path("/proc/thread-self/children").read_text().split():
        used.update(thread_nanoseconds(int(pid), COMPILERS))
    return used


def jvm_seconds(run: Run) -> int:
    return run.seconds if run.is_smoke else max(SECONDS, run.seconds)


def when_steady(run: Run, load: Callable[[], Outcome]) -> Outcome | None:
    """Repeats a load of `jvm_seconds`. Returns the last outcome, or None if the rate does not become steady."""
    if run.is_smoke:
        return load()
    rates = []
    for _ in range(LOADS_MAX):
        if shutil.disk_usage(run.disk).free < FREE_BYTES_MIN:
            print(f"the warm-up ends, because {run.disk} is nearly full. Name a larger disk with --out.", flush=True)
            break
        before = compiler_nanoseconds()
        outcome = load()
        compiling = (compiler_nanoseconds() - before).total() / 1e9 / jvm_seconds(run)
        rates.append(outcome.rate)
        print(f"warming up: {outcome.rate:,.0f} msg/s, compilers use {compiling:.0%} of a core", flush=True)
        if is_steady(rates) and compiling <= COMPILING_MAX:
            return outcome
    return None
