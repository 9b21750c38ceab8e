"""Runs commands in Bash, and waits for conditions."""

import subprocess
import time
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
COMMAND_SECONDS_MAX = 1000
WAIT_SECONDS_MAX = 300


class Failure(Exception):
    """A promise does not hold, or the trial cannot continue."""


def attempt(script: str, text: str = "") -> subprocess.CompletedProcess[str]:
    command = ["timeout", "--verbose", str(COMMAND_SECONDS_MAX), "bash", "-euo", "pipefail", "-c", script]
    return subprocess.run(command, input=text, capture_output=True, text=True, check=False)


def run(script: str, text: str = "") -> str:
    done = attempt(script, text)
    expect(done.returncode == 0, f"this failed:\n{script}\n{done.stdout}{done.stderr}")
    return done.stdout


def succeeds(script: str) -> bool:
    return attempt(script).returncode == 0


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failure(otherwise)


def expect_refusal(script: str, reason: str) -> None:
    done = attempt(script)
    output = done.stdout + done.stderr
    expect(done.returncode != 0 and reason in output, f"this should fail with {reason!r}:\n{script}\n{output}")


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        expect(time.monotonic() < deadline, f"timed out after {WAIT_SECONDS_MAX} s waiting for {what}")
        time.sleep(3)
