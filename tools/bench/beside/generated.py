"""The cluster that `mqadmin initCluster` writes, on three addresses of the run's own network."""

import re
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from beside.brokers import Connection, Keys, User, until
from beside.cluster import Cluster, Outcome
from beside.processes import Server, output_of

# The generated files prefer the first as the leader.
HOSTS = ["10.88.0.1", "10.88.0.2", "10.88.0.3"]
PORT = 10911


@dataclass(frozen=True)
class Variant:
    has_tls: bool = True
    has_users: bool = True
    # The host that clients reach, as if it held the virtual IP.
    entry: str = HOSTS[0]
    # The hosts whose broker is that of the other build.
    baseline_hosts: Sequence[str] = ()


class Generated:
    """Starts the name servers and the brokers, and waits for the preferred leader."""

    def __init__(self, cluster: Cluster, variant: Variant) -> None:
        self.cluster = cluster
        self.variant = variant
        self.files = cluster.directory / "generated"
        output_of(cluster.run.programs / "mqadmin", "initCluster", "--hosts", ",".join(HOSTS), "--groups", 1,
                  "--out", self.files)
        if not variant.has_tls:
            (self.files / "admin/conf/mqadmin.properties").unlink()
        [password] = re.findall(r'secretKey: "(.*)"', (self.files / "admin/conf/tools.yml").read_text())
        self.user = User("admin", password) if variant.has_users else None
        for number, host in enumerate(HOSTS):
            output_of("ip", "address", "replace", f"{host}/32", "dev", "lo")
            self.start_machine(number, host)
        until("the preferred leader", self.is_ready, cluster.servers, 0.5)

    def start_machine(self, number: int, host: str) -> None:
        root = self.files / host
        tls = root / "etc/rocketmq/tls.properties"
        tls.write_text(tls.read_text().replace("=/etc/", f"={root}/etc/") if self.variant.has_tls else "")
        has_users = str(self.variant.has_users).lower()

        def start(program: Path, file: Path, own: Keys) -> Server:
            keys = {"bindAddress": host, "tls.config.file": tls, "authenticationEnabled": has_users, **own}
            file.write_text(file.read_text() + "".join(f"\n{key}={value}" for key, value in keys.items()))
            return Server(["env", f"HOME={root}", program, "-c", file], root)

        run = self.cluster.run
        brokers = run.baseline if run.baseline and host in self.variant.baseline_hosts else run.programs
        self.cluster.stack.callback(start(run.programs / "mqnamesrv", root / "etc/trireme/namesrv.conf", {}).kill)
        [file] = root.glob("etc/trireme/broker*.conf")
        self.cluster.add(start(brokers / "mqbroker", file, {
            "dLegerSelfId": f"n{number}", "brokerIP1": host, "storePathRootDir": root / "store",
            "authorizationEnabled": has_users, "raftGroupAddress": f"{self.variant.entry}:{PORT}",
            "diskSpaceWarningLevelRatio": 98}))

    def admin(self, *command: object) -> str:
        """Runs a command of mqadmin on the preferred leader."""
        return output_of("env", f"ROCKETMQ_HOME={self.files}/admin", self.cluster.run.programs / "mqadmin",
                         *command, "-b", f"{HOSTS[0]}:{PORT}")

    def is_ready(self) -> bool:
        return "LEADER, serves" in self.admin("raftStatus")

    def connect(self) -> Connection:
        tls = ssl.create_default_context(cafile=self.files / "admin/conf/ca.pem") if self.variant.has_tls else None
        return Connection(PORT, address=self.variant.entry, tls=tls, user=self.user)

    def security(self) -> list[str]:
        """The options of `mqbench`."""
        user = [f"--access-key={self.user.name}", f"--secret-key={self.user.password}"] if self.user else []
        return ["--tls"] * self.variant.has_tls + user

    def load(self, *shape: object, rate: int = 0, warmup: int = 2, seconds: int = 0) -> Outcome:
        target = f"--broker={self.variant.entry}:{PORT}"
        outcome = self.cluster.load(target, *self.security(), *shape, rate=rate, warmup=warmup, seconds=seconds)
        if not self.is_ready():
            raise RuntimeError("the leader changed during the measurement")
        return outcome
