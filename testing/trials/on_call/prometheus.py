"""Asks the Prometheus on the workstation what it has recorded."""

import json
import time
import urllib.parse
import urllib.request
from typing import Any

from handbook.machines import MACHINES, SUBNET

API = f"http://{SUBNET}.{MACHINES.index('workstation') + 1}:9090/api/v1"
# The generated configuration scrapes so often, and the rules are evaluated as often.
STEP_SECONDS = 15
UNAVAILABILITY = "trireme:unavailability:ratio_2m"

Labels = dict[str, str]


def ask(path: str) -> Any:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{API}/{path}", timeout=60) as response:
        return json.load(response)["data"]


def query(expression: str) -> list[tuple[Labels, float]]:
    series = ask(f"query?{urllib.parse.urlencode({'query': expression})}")["result"]
    return [(one["metric"], float(one["value"][1])) for one in series]


def window(start: float) -> str:
    return f"{int(time.monotonic() - start) + 1}s"


def fired_since(start: float) -> list[Labels]:
    return [labels for labels, _ in query(f'max_over_time(ALERTS{{alertstate="firing"}}[{window(start)}])')]


def unavailable_since(start: float) -> float:
    """In seconds, computed as the shipped rule computes those of an hour."""
    seconds = query(f"sum_over_time({UNAVAILABILITY}[{window(start)}:{STEP_SECONDS}s]) * {STEP_SECONDS}")
    return sum(value for _, value in seconds)


def is_quiet() -> bool:
    """Whether no alert is pending or fires, and each outage has been recorded whole."""
    return not query(f"ALERTS or {UNAVAILABILITY} > 0")


def failing_rules() -> list[str]:
    rules = [rule for group in ask("rules")["groups"] for rule in group["rules"]]
    return [f"the rule {rule['name']} fails: {rule['lastError']}" for rule in rules if rule["health"] == "err"]
