"""Warms a JVM up until its rate has stopped rising. On few cores its compiler may need minutes."""

import shutil
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import mean

from beside.brokers import Refused
from beside.cluster import Outcome
from beside.processes import thread_nanoseconds
from beside.run import Run

STEADY, UNSTEADY = "steady", "not steady"
# Each step of a warm-up repeats the load so often, because one load varies too much.
STEP_LOADS = 2
STEPS_MAX = 20
# A steady rate rises by no more from one pair of steps to the next, and the four steps differ by no more.
RISE_MAX = 1.05
SPREAD_MAX = 1.25
# A rate can also be flat because the compilers are far behind. They may use this share of a core during the last step.
COMPILING_MAX = 0.1
COMPILERS = ("C1 Compiler", "C2 Compiler")
# A broker refuses sends when its disk is nearly full, which must not happen in the rounds after the warm-up.
FREE_BYTES_MIN = 20 * 10**9


def is_steady(rates: Sequence[float]) -> bool:
    last = rates[-4:]
    return len(last) == 4 and mean(last[2:]) <= RISE_MAX * mean(last[:2]) and max(last) <= SPREAD_MAX * min(last)


def compiler_nanoseconds() -> Counter[str]:
    """The CPU time so far of each JIT compiler thread in the servers and the load program."""
    used: Counter[str] = Counter()
    for pid in Path("/proc/thread-self/children").read_text().split():
        used.update(thread_nanoseconds(int(pid), COMPILERS))
    return used


def warm_up(run: Run, load: Callable[[], Outcome]) -> str:
    """Repeats the load until its rate is steady, and returns whether it has become so."""
    rates = []
    for _ in range(0 if run.is_smoke else STEPS_MAX):
        if shutil.disk_usage(run.disk).free < FREE_BYTES_MIN:
            print(f"the warm-up ends, because {run.disk} is nearly full. Name a larger disk with --out.", flush=True)
            break
        begin, before = time.monotonic(), compiler_nanoseconds()
        try:
            rates.append(mean(load().rate for _ in range(STEP_LOADS)))
        except Refused as error:
            # A cold JVM can be too slow for its own timeouts.
            print(error, flush=True)
            continue
        compiling = (compiler_nanoseconds() - before).total() / 1e9 / (time.monotonic() - begin)
        print(f"warming up: {rates[-1]:,.0f} msg/s, compilers use {compiling:.0%} of a core", flush=True)
        if is_steady(rates) and compiling <= COMPILING_MAX:
            return STEADY
    return UNSTEADY
