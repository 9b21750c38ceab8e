"""Three hosts with a round trip between them and their clients."""

import os
import subprocess
from pathlib import Path

from beside.cluster import Cluster, Host
from beside.processes import output_of, tied

HERE = Path(__file__).resolve().parent / "zones"
ARE_POSSIBLE = os.access("/dev/net/tun", os.W_OK)


def compiled(name: str, directory: Path) -> Path:
    output_of("cc", "-O2", "-pthread", HERE / f"{name}.c", "-o", directory / name)
    return directory / name


class Zones:
    """Gives a network namespace to each server that the cluster will start. The clients stay in that of the run."""

    def __init__(self, cluster: Cluster) -> None:
        self.directory = cluster.directory
        # A packet must not wait for a processor.
        command = tied(["nice", "-n", -20, compiled("wire", self.directory)])
        self.wire = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        cluster.stack.enter_context(self.wire)
        self.set_network()
        cluster.hosts, cluster.address = [], "10.77.0.4"
        for number in range(3):
            namespace = self.directory / f"n{number}.net"
            namespace.touch()
            output_of("unshare", f"--net={namespace}", "ip", "link", "set", "lo", "up")
            cluster.stack.callback(output_of, "umount", namespace)
            output_of("ip", "link", "set", f"wire{number}", "netns", namespace)
            cluster.hosts.append(Host(f"10.77.0.{number + 1}", ["nsenter", f"--net={namespace}"]))
        for number, host in enumerate([*cluster.hosts, Host(cluster.address)]):
            ip, device = [*host.enter, "ip"], ["dev", f"wire{number}"]
            output_of(*ip, "address", "add", host.address, *device)
            output_of(*ip, "link", "set", *device, "mtu", 9000, "txqueuelen", 10_000, "up")
            output_of(*ip, "route", "add", "10.77.0.0/29", *device, "congctl", "cubic")

    def set_network(self, clients_round_trip_ms: int = 0) -> None:
        """By default the network has no distance."""
        assert self.wire.stdout
        print(clients_round_trip_ms, file=self.wire.stdin, flush=True)
        if not self.wire.stdout.readline():
            raise RuntimeError("the program that connects the zones has ended")
