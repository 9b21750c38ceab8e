"""Waits for a condition."""

import time
from collections.abc import Callable

# A transaction whose commit was lost needs a heartbeat and a check, and a popped message returns after 60 s.
WAIT_SECONDS = 180


class Stuck(Exception):
    """The week cannot continue."""


def wait(is_done: Callable[[], object], seconds: float = WAIT_SECONDS, interval: float = 0.5) -> bool:
    deadline = time.monotonic() + seconds
    while not is_done():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True


def need(what: str, is_done: Callable[[], object]) -> None:
    if not wait(is_done):
        raise Stuck(f"waited {WAIT_SECONDS} s for {what}")
