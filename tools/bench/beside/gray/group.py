"""A Raft group of three whose disks, links and threads can be slow without being down.

Replicas are named by their roles at the start. Only the main thread starts processes, because they end with it.
"""

import ctypes
import fcntl
import json
import os
import signal
import threading
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress

from beside.brokers import Connection, Keys, Refused, frame, until
from beside.cluster import RAFT, Cluster, Host, group
from beside.processes import CORES, LIBC, Server, output_of, threads_files
from beside.zones import compiled

LEADER, FOLLOWER, OTHER = ALL = range(3)
# Source: crates/protocol/src/code.rs
RAFT_STATUS, TRANSFER_LEADER, READY = 10101, 10104, 10107
# Source: linux/ptrace.h
PTRACE_SEIZE, PTRACE_INTERRUPT = 0x4206, 0x4207
# The firewall tells the replicas' connections apart by the group id of their processes.
FIRST_GROUP_ID = 61_000
HEALTHY_SYNC_MS = 1
# The stores are in memory.
SMALL_FILES = {"mappedFileSizeCommitLog": 8 << 20, "mappedFileSizeConsumeQueue": 60_000, "maxHashSlotNum": 10_000,
               "maxIndexNum": 40_000}


class Group:
    """Each fault lasts until `heal`. Replicas that were killed or stopped stay down."""

    def __init__(self, cluster: Cluster, keys: Keys, stalls_writes: bool) -> None:
        self.directory, self.is_healed = cluster.directory, threading.Event()
        slow_syncs = [compiled("slow-syncs", self.directory), *(["--writes"] if stalls_writes else [])]
        disks = [self.directory / f"disk{number}" for number in ALL]
        for number, disk in enumerate(disks):
            disk.write_bytes(bytes(HEALTHY_SYNC_MS))
            # A change of the group id clears the signal that ties a server to this program.
            identity = ["setpriv", f"--regid={FIRST_GROUP_ID + number}", "--keep-groups", "--pdeathsig=KILL"]
            cluster.hosts[number] = Host(enter=[*identity, *slow_syncs, disk])
        cluster.start(group(), {**SMALL_FILES, "handOverWaitTimeSeconds": 0, **keys})
        self.brokers = cluster.brokers
        until("three voters", lambda: all(self.ask(number, READY) is not None for number in ALL), self.brokers)
        leader = cluster.leader()
        self.numbers = sorted(ALL, key=lambda number: cluster.brokers[number] is not leader)
        self.brokers = [cluster.brokers[number] for number in self.numbers]
        self.disks = [disks[number] for number in self.numbers]
        # The faults end before the brokers are killed: a process with traced threads cannot be waited for.
        self.faults = cluster.stack.enter_context(ExitStack())
        self.faults.callback(self.is_healed.set)

    def ask(self, replica: int, code: int) -> bytes:
        with Connection(self.brokers[replica].port, timeout=2) as connection:
            return connection.call(code, {})[1]

    def term(self) -> int:
        """The latest term of the replicas that respond."""
        terms = []
        for replica in ALL:
            with suppress(OSError, Refused):
                terms.append(int(json.loads(self.ask(replica, RAFT_STATUS))["term"]))
        if not terms:
            raise RuntimeError("no replica reports its term")
        return max(terms)

    def heal(self) -> None:
        self.faults.close()
        self.slow_syncs(HEALTHY_SYNC_MS, *ALL)

    def slow_syncs(self, sync_ms: int, *replicas: int) -> None:
        for replica in replicas:
            os.truncate(self.disks[replica], sync_ms)

    def stall_disks(self, *replicas: int) -> None:
        """For 3 s in every 10 s."""
        files = [os.open(self.disks[replica], os.O_RDONLY) for replica in replicas]

        def lock(operation: int) -> None:
            for file in files:
                fcntl.flock(file, operation)

        self.alternate(lock, (fcntl.LOCK_EX, 3), (fcntl.LOCK_UN, 7))

    def pause_leader(self, pause_ms: int, period_ms: int) -> None:
        stopped, running = (signal.SIGSTOP, pause_ms / 1e3), (signal.SIGCONT, (period_ms - pause_ms) / 1e3)
        self.alternate(self.brokers[LEADER].process.send_signal, stopped, running)

    def alternate(self, switch: Callable[[int], None], *phases: tuple[int, float]) -> None:
        """Switches to each value for its seconds, again and again. The last value stays."""

        def repeat() -> None:
            while not self.is_healed.is_set():
                for value, seconds in phases:
                    switch(value)
                    self.is_healed.wait(seconds)

        threading.Thread(target=repeat, daemon=True).start()

    def lose_packets(self, percent: int, links: Iterable[tuple[int, int]]) -> None:
        """Of the Raft connections, from the first replica of a link to the second. Either may have connected."""
        ports = [broker.port + RAFT for broker in self.brokers]
        groups = [FIRST_GROUP_ID + number for number in self.numbers]
        rules = [f"output meta skgid {gid} tcp dport {port} ct mark set {gid}" for gid in groups for port in ports]
        drop = f"numgen random mod 100 < {percent} drop" if percent < 100 else "drop"
        for source, target in links:
            rules.append(f"input ct mark {groups[source]} tcp dport {ports[target]} {drop}")
            rules.append(f"input ct mark {groups[target]} tcp sport {ports[source]} {drop}")
        self.firewall(rules)

    def cut_client_port(self) -> None:
        self.firewall([f"input tcp dport {self.brokers[LEADER].port} drop"])

    def firewall(self, rules: Iterable[str]) -> None:
        """Each rule begins with its hook."""
        chains = [f"add chain ip gray {hook} {{ type filter hook {hook} priority 0; }}" for hook in ("input", "output")]
        output_of("nft", "; ".join(["add table ip gray", *chains, *(f"add rule ip gray {rule}" for rule in rules)]))
        self.faults.callback(output_of, "nft", "delete table ip gray")

    def kill(self, replica: int) -> None:
        self.brokers[replica].kill()

    def restart_leader(self) -> None:
        self.kill(LEADER)
        self.brokers[LEADER].start()

    def stop_leader(self) -> None:
        self.brokers[LEADER].process.terminate()

    def transfer_leadership(self) -> None:
        connection = self.faults.enter_context(Connection(self.brokers[LEADER].port))
        connection.socket.sendall(frame(TRANSFER_LEADER, {"node": f"n{self.numbers[FOLLOWER]}"}))

    def hang_network_threads(self) -> None:
        """The leader's other threads go on. The kernel releases traced threads when the thread that traces ends."""
        names = threads_files(self.brokers[LEADER].process.pid, "comm")
        threads = [int(thread) for thread, name in names.items() if name.startswith("network")]
        results: list[int] = []
        are_held = threading.Event()

        def hold() -> None:
            for thread in threads:
                for request in PTRACE_SEIZE, PTRACE_INTERRUPT:
                    results.append(LIBC.ptrace(*map(ctypes.c_long, (request, thread, 0, 0))))
            are_held.set()
            self.is_healed.wait()

        threading.Thread(target=hold, daemon=True).start()
        are_held.wait()
        if not results or any(results):
            raise RuntimeError("cannot stop the leader's network threads with ptrace")

    def starve(self) -> None:
        for _ in range(4 * CORES):
            self.faults.callback(Server(["sh", "-c", "while :; do :; done"], self.directory).kill)
