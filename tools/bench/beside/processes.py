"""Servers and loads as processes. Each ends with the program that started it, and the kernel counts its CPU time."""

import ctypes
import os
import resource
import signal
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

# Source: linux/prctl.h
PR_SET_TIMERSLACK = 29
LIBC = ctypes.CDLL(None, use_errno=True)
TICKS = os.sysconf("SC_CLK_TCK")
CORES = os.cpu_count() or 1
SAMPLE_SECONDS = 0.25
# A thread or a machine is saturated when it is busy for this share of the time.
SATURATED = 0.9


def words(*command: object) -> list[str]:
    return [str(word) for word in command]


def tied(command: Sequence[object]) -> list[str]:
    """The kernel kills such a command when the thread that has started it ends, in whatever way."""
    return words("setpriv", "--pdeathsig=KILL", *command)


def output_of(*command: object) -> str:
    """Runs a program that must succeed. When this one is interrupted, it also ends the servers of that program."""
    pipe = subprocess.PIPE
    with subprocess.Popen(tied(command), stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, text=True,
                          process_group=0) as process:
        try:
            output, errors = process.communicate()
        finally:
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)
    if process.returncode:
        raise RuntimeError(f"{output}{errors}{command[0]} failed with status {process.returncode}")
    return output


class Server:
    """A process, and the directory with its output."""

    def __init__(self, command: Sequence[object], directory: Path) -> None:
        self.command, self.directory = tied(command), directory
        self.start()

    def start(self) -> None:
        with open(self.directory / "output", "a") as output:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                                            cwd=self.directory)

    def is_running(self) -> bool:
        return self.process.poll() is None

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        self.process.terminate()
        if status := self.process.wait(timeout=900):
            raise RuntimeError(f"the graceful shutdown of {self.directory.name} ended with status {status}")

    def last_lines(self) -> str:
        lines = (self.directory / "output").read_text(errors="replace").splitlines()
        return "\n".join([f"--- {self.directory.name}", *lines[-10:]])

    def memory_bytes(self, field: str = "RssAnon") -> int:
        """By default the resident memory without the files that it has mapped."""
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) * 1024 for line in lines if line.startswith(field))


def threads_files(pid: int, name: str) -> dict[str, str]:
    """That file of each thread that has not ended."""
    texts = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):
            texts[thread.name] = (thread / name).read_text()
    return texts


def thread_nanoseconds(pid: int, names: Sequence[str] = ("",)) -> Counter[str]:
    """The CPU time so far of each thread whose name begins with one of these. By default, of all threads."""
    commands, times = threads_files(pid, "comm"), threads_files(pid, "schedstat")
    named = (thread for thread in times if commands.get(thread, "").startswith(tuple(names)))
    return Counter({thread: int(times[thread].split()[0]) for thread in named})


def process_seconds(pid: int) -> float:
    # The command name may hold blanks; what follows its closing bracket does not.
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS


def cpu_seconds(servers: Sequence[Server]) -> float:
    """User and system time that those of the servers that run have used so far."""
    return sum(process_seconds(server.process.pid) for server in servers if server.is_running())


def exact_cpu_seconds(servers: Sequence[Server]) -> float:
    """The same to the nanosecond, for loads of a few ticks. All the servers must run."""
    used, clock = 0.0, ctypes.c_int()
    for server in servers:
        if error := LIBC.clock_getcpuclockid(server.process.pid, ctypes.byref(clock)):
            raise OSError(error, f"no CPU time of {server.directory.name}: {os.strerror(error)}")
        used += time.clock_gettime(clock.value)
    return used


def children_seconds() -> float:
    """User and system time of all processes that this program has started and that have ended."""
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def busy_seconds() -> float:
    """The time in which the processors of this machine have not been idle."""
    user, nice, system, _, _, *interrupts_and_steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return (user + nice + system + sum(interrupts_and_steal)) / TICKS


@dataclass(frozen=True)
class Sample:
    """Seconds that were used up to a time."""

    time: float
    machine: float
    servers: float
    client: float
    # For each thread of the client, on a processor or waiting for one.
    runnable: dict[str, float]


def limit_between(first: Sample, last: Sample) -> str:
    """The side that has limited a load.

    It is the client if one of its threads never waits for the servers, or if it takes the larger part of a saturated
    machine. Otherwise the client waits for the servers: for their processors, locks or disks.
    """
    seconds, client, servers = last.time - first.time, last.client - first.client, last.servers - first.servers
    busiest = max((time - first.runnable.get(thread, 0) for thread, time in last.runnable.items()), default=0)
    is_full = last.machine - first.machine >= SATURATED * seconds * CORES
    # A thread that others keep from the processors is always runnable, too.
    is_busy = busiest >= SATURATED * seconds and client >= seconds / 2
    return "client" if is_busy or (is_full and client > servers) else "server"


class Client:
    """A load program that runs, and samples of what it and its servers use."""

    def __init__(self, process: "subprocess.Popen[str]", servers: Sequence[Server]) -> None:
        self.process, self.servers = process, servers
        self.samples: list[Sample] = []
        self.is_over = threading.Event()

    def watch(self) -> None:
        pid = self.process.pid
        # The program ends at any time.
        with suppress(OSError):
            while True:
                threads = threads_files(pid, "schedstat").items()
                runnable = {thread: sum(map(int, text.split()[:2])) / 1e9 for thread, text in threads}
                used = busy_seconds(), cpu_seconds(self.servers), process_seconds(pid)
                self.samples.append(Sample(time.time(), *used, runnable))
                if self.is_over.wait(SAMPLE_SECONDS):
                    return

    def limit(self, begin: float, seconds: float) -> str:
        within = [sample for sample in self.samples if begin <= sample.time <= begin + seconds]
        return limit_between(within[0], within[-1]) if len(within) > 1 else "unknown"


@contextmanager
def client_of(command: Sequence[object], servers: Sequence[Server]) -> Iterator[Client]:
    # The program inherits this. Otherwise each sleep until a message is due lasts 50 µs longer.
    LIBC.prctl(PR_SET_TIMERSLACK, 1)
    try:
        process = subprocess.Popen(tied(command), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    finally:
        LIBC.prctl(PR_SET_TIMERSLACK, 0)
    with process:
        client = Client(process, servers)
        watching = threading.Thread(target=client.watch)
        watching.start()
        try:
            yield client
        finally:
            client.is_over.set()
            watching.join()
            process.kill()
