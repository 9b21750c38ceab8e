"""The machines of a generated cluster, and their operator, who changes them only with blocks of the manual."""

import json
import pickle
import re
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

from handbook.machines import BRIDGE, MACHINES, SUBNET, VIRTUAL_IP, Machine, connect, run
from handbook.manual import Step, filled_in

from .waiting import WAIT_SECONDS, Stuck

# Between the limits of 85 and 90 % there is room for a new segment of each Raft group.
DISK_MIB = 600
# The event `failed-checks` changes HAProxy's checks through its socket, which the generated file does not allow.
ADMIN_SOCKET = "sed -i '/stats socket/s/$/ level admin/'"
# The edit is taken back, because it would conflict with the next change of the file.
APPLY_WITH_ADMIN_SOCKET = f"""{ADMIN_SOCKET} cluster/load-balancer/haproxy.cfg
\\g<0>
sed -i 's/ level admin$//' cluster/load-balancer/haproxy.cfg"""


def disk_of(machine: Machine) -> Path:
    return machine.root / "var/lib/trireme"


def mount_memory(directory: Path, mebibytes: int) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    run("mount", "-t", "tmpfs", "-o", f"size={mebibytes}m", "tmpfs", directory)


def in_namespaces(script: str, plan: object, seconds_max: int) -> subprocess.CompletedProcess[bytes]:
    """Runs the script with --inside where it can make a site. It reads the pickled plan."""
    unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    # As the first process, a shell collects the daemons that end.
    first = ["bash", "-c", f'timeout --foreground {seconds_max} "$@"; exit', "week"]
    command = [*unshare, *first, sys.executable, script, "--inside"]
    return subprocess.run(command, input=pickle.dumps(plan), stdout=subprocess.PIPE, check=False)


class Site:
    """Must be made in new network, mount and process namespaces, and ends with them."""

    def __init__(self, home: Path, has_balancer: bool, has_one_group: bool = False) -> None:
        self.home, self.has_balancer = home, has_balancer
        self.address = "lb" if has_balancer else VIRTUAL_IP
        # Those of the installed Raft groups.
        self.ports = (10911, 10921, 10931) if has_balancer and not has_one_group else (10911,)
        # What this site has in place of the manual's examples.
        self.values = {'"Topic:orders"': '"Topic:orders*"', '"Group:billing"': '"Group:billing*"'}
        mount_memory(Path("/run/netns"), 1)
        mount_memory(home / "machines", 4096)
        # Each sshd has a mount namespace of its own, which must also get the disks that are mounted later.
        run("mount", "--make-shared", home / "machines")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "address", "add", f"{SUBNET}.100/24", "dev", BRIDGE)
        self.machines = [Machine(home / "machines", number) for number in range(len(MACHINES))]
        *hosts_of_brokers, self.balancer, self.workstation = self.machines
        self.servers = hosts_of_brokers[:3]
        self.spares = hosts_of_brokers[3:]
        connect(self.machines)
        for machine in hosts_of_brokers:
            (home / machine.name).mkdir()
            run("mount", "--bind", home / machine.name, machine.root / "var/log")
            mount_memory(disk_of(machine), DISK_MIB)
        hosts = (self.balancer.root / "etc/hosts").read_text()
        (home / "hosts").write_text(f"{hosts}{SUBNET}.100 {socket.gethostname()}\n")
        run("mount", "--bind", home / "hosts", "/etc/hosts")

    def download(self, package: Path, *machines: Machine) -> None:
        for machine in machines or [*self.servers, self.workstation]:
            shutil.copy(package, machine.root / machine.home.lstrip("/") / "trireme_release.deb")

    def operate(self, steps: list[Step], values: dict[str, str] | None = None) -> None:
        for step in steps:
            commands = step.commands
            for example, value in (self.values | (values or {})).items():
                commands = commands.replace(example, value)
            if self.has_balancer:
                commands = re.sub("(?m)^cluster/apply.*", APPLY_WITH_ADMIN_SOCKET, commands)
            for machine in step.named(self.machines):
                self.shell(machine, filled_in(commands, machine))

    def shell(self, machine: Machine, commands: str) -> str:
        """Not for the operator's changes: this prepares the site, observes it, or stands in for the hardware."""
        with (self.home / "commands.log").open("a", buffering=1) as log:
            log.write(f"--- {time.strftime('%T')} {machine.name}\n{commands.strip()}\n")
            status, output = machine.carry_out(commands)
            log.write(output)
        if status != 0:
            raise Stuck(f"on {machine.name}, these commands end with status {status}:\n{commands}\n{output}")
        return output

    def wait_for_replicas(self) -> None:
        addresses = [f"{machine.name}:{port}" for machine in self.servers for port in self.ports]
        self.shell(self.servers[0], "\n".join(f"mqadmin waitForReplica -b {at} -t {WAIT_SECONDS}" for at in addresses))

    def leads(self, machine: Machine) -> bool:
        status = self.shell(machine, "\n".join(f"mqadmin raftStatus -b 127.0.0.1:{port}" for port in self.ports))
        return bool(re.search(r"^#Role.*leader", status, re.MULTILINE | re.IGNORECASE))

    def has_virtual_ip(self, machine: Machine) -> bool:
        return f" {VIRTUAL_IP}/" in self.shell(machine, "ip -4 -brief address")

    def findings(self) -> tuple[str, ...]:
        """The rules of the doctor's warnings and errors."""
        output = self.shell(self.servers[0], "mqadmin doctor --json || true")
        lines = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
        rules = {line["rule"] for line in lines if line.get("severity") in ("warning", "error")}
        if not rules and not any(line.get("status") == "ok" for line in lines):
            raise Stuck(f"the doctor gives no verdict:\n{output}")
        return tuple(sorted(rules))

    def check_units(self) -> None:
        for machine in self.servers + self.spares:
            if (failed := machine.root / "var/log/failed-units").exists():
                raise Stuck(f"on {machine.name}, {failed.read_text()}")
