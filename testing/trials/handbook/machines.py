"""Machines with networks and files of their own, and the package that they install."""

import os
import shutil
import signal
import socket
import subprocess
import uuid
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
MACHINES = ["mq0", "mq1", "mq2", "mq3", "mq4", "mq5", "lb", "workstation"]
SUBNET = "10.213.77"
VIRTUAL_IP = f"{SUBNET}.50"
BRIDGE = "mqtry"
SYSTEMCTL = Path(__file__).with_name("systemctl").read_text()

# Each machine has keys of its own, and serves only the trial's network.
START_SSH = """
ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
ssh-keygen -q -t ed25519 -N '' -f /run/host_key
usermod -p '*' root
mkdir -m 755 /run/sshd
/usr/sbin/sshd -4 -f /dev/null -h /run/host_key -E /var/log/sshd.log -o AuthorizedKeysFile=/run/authorized_keys \\
    -o StrictModes=no -o AuthenticationMethods=publickey -o 'Subsystem=sftp internal-sftp'
"""


def run(*command: str | Path, output: int | None = None) -> None:
    subprocess.run(command, check=True, stdout=output, stderr=output)


class Machine:
    """One of the machines: a network namespace, and a copy-on-write view of this machine's files."""

    def __init__(self, work: Path, number: int) -> None:
        self.name = MACHINES[number]
        self.files = work / self.name
        self.root = self.files / "root"
        self.home = "/root/handbook"
        for directory in ("upper", "work", "root"):
            (self.files / directory).mkdir(parents=True)
        layers = f"lowerdir=/,upperdir={self.files}/upper,workdir={self.files}/work"
        run("mount", "-t", "overlay", "overlay", "-o", layers, self.root)
        run("mount", "-t", "proc", "proc", self.root / "proc")
        run("mount", "--bind", "/dev", self.root / "dev")
        for directory in ("tmp", "run", "root/.ssh"):
            (self.root / directory).mkdir(exist_ok=True)
            run("mount", "-t", "tmpfs", "tmpfs", self.root / directory)
        # `systemctl reboot` writes a new id.
        (self.root / "run/boot_id").write_text(f"{uuid.uuid4()}\n")
        run("mount", "--bind", self.root / "run/boot_id", self.root / "proc/sys/kernel/random/boot_id")
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", f"{BRIDGE}{number}", "type", "veth", "peer", "name", "eth0", "netns", self.name)
        run("ip", "link", "set", f"{BRIDGE}{number}", "master", BRIDGE, "up")
        inside = ["ip", "-n", self.name]
        run(*inside, "addr", "add", f"{SUBNET}.{number + 1}/24", "dev", "eth0")
        run(*inside, "link", "set", "eth0", "up")
        run(*inside, "link", "set", "lo", "up")
        hosts = "".join(f"{SUBNET}.{index + 1} {name}\n" for index, name in enumerate(MACHINES))
        (self.root / "etc/hosts").write_text("127.0.0.1 localhost\n" + hosts)
        (self.root / "etc/resolv.conf").unlink(missing_ok=True)
        (self.root / "etc/resolv.conf").write_text("nameserver 127.0.0.1\n")
        # Otherwise each installation indexes all manual pages of this machine.
        (self.root / "var/lib/man-db/auto-update").unlink(missing_ok=True)
        (self.root / "usr/local/bin/systemctl").write_text(SYSTEMCTL)
        (self.root / "usr/local/bin/systemctl").chmod(0o755)
        (self.root / self.home.lstrip("/")).mkdir(parents=True)
        status, output = self.carry_out(START_SSH)
        assert status == 0, f"sshd does not start on {self.name}: {output}"

    def carry_out(self, commands: str) -> tuple[int, str]:
        """Runs commands as root in this machine; answers their output."""
        # A name of its own, as `hostname` and $HOSTNAME show it. The shell reads all commands first, so none is input of another.
        shell = (
            f"hostname {self.name}; exec env -i HOSTNAME={self.name} HOME=/root "
            "PATH=/usr/local/bin:/usr/bin:/usr/sbin:/bin:/sbin "
            f"chroot {self.root} bash -lc 'cd {self.home} && exec bash -euo pipefail -c \"$(cat)\"'"
        )
        done = subprocess.run(
            ["ip", "netns", "exec", self.name, "unshare", "--uts", "bash", "-c", shell],
            input=commands,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
        )
        return done.returncode, done.stdout

    def set_link(self, state: str) -> None:
        run("ip", "-n", self.name, "link", "set", "eth0", state)

    def signal_all(self, number: signal.Signals) -> None:
        for pid in subprocess.check_output(["ip", "netns", "pids", self.name]).split():
            with suppress(ProcessLookupError):
                os.kill(int(pid), number)

    def remove(self) -> None:
        """As in a power cut, the machine goes silent without closing its connections."""
        subprocess.call(["ip", "-n", self.name, "link", "del", "eth0"])
        self.signal_all(signal.SIGKILL)
        subprocess.call(["ip", "netns", "del", self.name])
        subprocess.call(["umount", "-R", "-l", self.root])


def connect(machines: list[Machine]) -> None:
    """Lets every machine reach every other by SSH, and see its files under /run/machines."""
    users = "".join((machine.root / "root/.ssh/id_ed25519.pub").read_text() for machine in machines)
    hosts = "".join(f"{machine.name} {(machine.root / 'run/host_key.pub').read_text()}" for machine in machines)
    for machine in machines:
        (machine.root / "run/authorized_keys").write_text(users)
        (machine.root / "root/.ssh/known_hosts").write_text(hosts)
        for other in machines:
            mount_point = machine.root / "run/machines" / other.name
            mount_point.mkdir(parents=True, exist_ok=True)
            run("mount", "--bind", "--make-private", other.root, mount_point)


def ask_balancer(machine: Machine, command: str) -> str:
    with socket.socket(socket.AF_UNIX) as control:
        control.connect(str(machine.root / "run/haproxy/admin.sock"))
        control.sendall(f"{command}\n".encode())
        return control.makefile().read()


def bare_archive(programs: Path, work: Path) -> Path:
    """A directory with an archive of only the programs and their units, which needs no packaging tools."""
    tree = work / "trireme"
    shutil.copytree(ROOT / "deploy/systemd", tree / "deploy/systemd")
    run("strip", "-o", work / "mqlocal", programs / "mqlocal")
    run(ROOT / "deploy/link-programs", work / "mqlocal", tree / "bin")
    (work / "bare").mkdir()
    run("tar", "-C", work, "-I", "gzip -1", "-cf", work / "bare/trireme-bare.tar.gz", tree.name)
    return work / "bare"


def package(programs: Path, work: Path) -> Path:
    """The package that the page installs, of programs that are built already."""
    stripped = work / "programs"
    stripped.mkdir()
    run("strip", "-o", work / "mqlocal", programs / "mqlocal")
    run(ROOT / "deploy/link-programs", work / "mqlocal", stripped)
    os.environ.update(DPKG_DEB_COMPRESSOR_TYPE="gzip", DPKG_DEB_COMPRESSOR_LEVEL="1")
    run(ROOT / "deploy/debian/package", stripped, work / "packages", output=subprocess.DEVNULL)
    return next((work / "packages").glob("*.deb"))
