"""Waits for a condition, with one limit for all."""

import time
from collections.abc import Callable

# A transaction whose commit was lost needs a heartbeat and a check, and a popped message returns after 60 s.
WAIT_SECONDS = 180


class Stuck(Exception):
    """The week cannot continue."""


def wait(is_done: Callable[[], object]) -> bool:
    deadline = time.monotonic() + WAIT_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.5)
    return True


def need(what: str, is_done: Callable[[], object]) -> None:
    if not wait(is_done):
        raise Stuck(f"waited {WAIT_SECONDS} s for {what}")
