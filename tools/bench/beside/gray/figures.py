"""What a fault costs, and when one build counts as worse than another."""

import math
from collections.abc import Mapping, Sequence
from itertools import pairwise
from statistics import median
from typing import NamedTuple

# The timeout of a send in RocketMQ's client for Java.
SEND_TIMEOUT_SECONDS = 3


class Figures(NamedTuple):
    """The defaults are those of a group without sends."""

    # The longest time without any acknowledgement.
    gap_seconds: float = 0
    # Infinite if over 1 % of the sends got no acknowledgement.
    p99_ms: float = 0
    in_time_percent: float = 100
    terms: float = 0
    lost: int = 0


def figures_of(sent: Mapping[int, float], acknowledged: Mapping[int, float], begin: float, end: float) -> Figures:
    """Of the sends between two times. Both tables have a time for each message's number."""
    latencies = sorted(acknowledged.get(number, math.inf) - at for number, at in sent.items() if begin <= at < end)
    if not latencies:
        raise RuntimeError("no replica accepted a connection")
    times = [begin, *sorted(at for at in acknowledged.values() if begin < at < end), end]
    gap = max(later - earlier for earlier, later in pairwise(times))
    in_time = sum(latency < SEND_TIMEOUT_SECONDS for latency in latencies) / len(latencies)
    return Figures(gap, 1e3 * latencies[len(latencies) * 99 // 100], 100 * in_time)


def of_rounds(rounds: Sequence[Figures]) -> Figures:
    """The medians, and the sum of the losses."""
    gap, p99, in_time, terms, _ = map(median, zip(*rounds, strict=True))
    return Figures(gap, p99, in_time, terms, sum(one.lost for one in rounds))


def worse(own: Figures, baseline: Figures) -> list[str]:
    """The figures that are worse than the baseline's by more than the tolerance. A lost message has none."""
    # A single failed send can make the p99 infinite, so the share in time judges failures.
    is_slower = math.isfinite(own.p99_ms) and own.p99_ms > 1.5 * baseline.p99_ms + 100
    findings = {
        "gap": own.gap_seconds > 1.25 * baseline.gap_seconds + 0.15,
        "p99": is_slower,
        "in time": 100 - own.in_time_percent > 1.25 * (100 - baseline.in_time_percent) + 2,
        "terms": own.terms > 1.5 * baseline.terms,
        "lost": own.lost > 0,
    }
    return [name for name, is_found in findings.items() if is_found]
