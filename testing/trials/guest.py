"""A Debian guest of QEMU without a network. Needs root on x86-64, debootstrap and qemu-system-x86."""

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The processor is emulated, which works on every host, and is slow.
SECONDS_MAX = 900

SHELL_UNIT = """
[Unit]
StartLimitIntervalSec=0
[Service]
Environment=HOME=/root NAMESRV_ADDR=127.0.0.1:9876
ExecStart=/bin/sh -c 'exec bash <>/dev/virtio-ports/shell >&0 2>&0'
Restart=always
RestartSec=1
"""


class Failure(Exception):
    """The guest has not done what it should."""


def run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failure(f"{' '.join(map(str, command))} ended with {done.returncode}:\n{done.stdout}{done.stderr}")


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failure(f"{what}: expected {wanted!r}, got {found!r}")
    print(f"{what}: {found}", flush=True)


def debian(release: str, *packages: str) -> Path:
    """The files of a system with these packages. They are kept for the next run."""
    system = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / f"debian-{release}"
    if not system.exists():
        partial = system.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        included = ",".join(["linux-image-cloud-amd64", "systemd-sysv", "udev", *packages])
        # The namespace ends debootstrap's mounts, even if it is interrupted.
        run("unshare", "--mount", "debootstrap", "--variant=minbase", f"--include={included}", release, partial)
        partial.rename(system)
    return system


def make_root(work: Path, system: Path) -> None:
    """Puts the disk `root` and its kernel into `work`."""
    (system / "etc/systemd/system/shell.service").write_text(SHELL_UNIT)
    for name in ["vmlinuz", "initrd.img"]:
        (work / name).symlink_to(system / name)
    run("mkfs.ext4", "-d", system, work / "root", "32G")


class Guest:
    """A shell of root in a running guest."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self.output = connection.makefile(errors="replace")

    def lines(self, script: str) -> Iterator[str]:
        """The output of a script, as it is printed. Every command must succeed."""
        self.connection.sendall(f"(set -eo pipefail; {script}) </dev/null; printf '\\n@status %s\\n' $?\n".encode())
        printed = []
        for line in map(str.strip, self.output):
            if line == "@status 0":
                return
            printed.append(line)
            if line.startswith("@status"):
                break
            if line:
                yield line
        raise Failure("\n".join([f"`{script}` failed:", *printed[-30:]]))

    def run(self, script: str) -> str:
        return "\n".join(self.lines(script))

    def wait_for(self, condition: str) -> None:
        self.run(f"until {{ {condition}; }} &>/dev/null; do sleep 2; done")

    def messages(self) -> set[str]:
        self.wait_for("mqadmin topicStatus -t orders | grep broker-a")
        return set(self.lines("mqadmin tail -t orders --exit 2>/dev/null"))


@contextmanager
def powered(work: Path, *disks: str) -> Iterator[Guest]:
    """Boots the guest. At the end its power is cut: what its kernel has not written to the disks is lost."""
    ours, theirs = socket.socketpair()
    ours.settimeout(SECONDS_MAX)
    kernel = "root=/dev/vda rw console=ttyS0 quiet systemd.wants=shell.service systemd.journald.forward_to_console"
    command: list[str | Path] = ["qemu-system-x86_64", "-nodefaults", "-nic", "none", "-display", "none", "-m", "2G"]
    command += ["-accel", "tcg", "-serial", f"file:{work}/console"]
    command += ["-kernel", work / "vmlinuz", "-initrd", work / "initrd.img", "-append", kernel]
    command += ["-chardev", f"socket,id=shell,fd={theirs.fileno()}", "-device", "virtio-rng"]
    command += ["-device", "virtio-serial", "-device", "virtserialport,chardev=shell,name=shell"]
    for disk in disks:
        command += ["-drive", f"file={work / disk},format=raw,if=virtio"]
    with ours, subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()]) as machine:
        theirs.close()
        try:
            yield Guest(ours)
        except (Failure, OSError) as error:
            console = (work / "console").read_text(errors="replace")
            raise Failure(f"{error}\nThe guest's console:\n{console[-6000:]}") from error
        finally:
            machine.kill()
