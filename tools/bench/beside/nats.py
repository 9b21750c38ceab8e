"""NATS with JetStream, under the load of its own client."""

from pathlib import Path

from beside.brokers import ROOT
from beside.cluster import Cluster, Host
from beside.processes import Server, output_of
from beside.system import Load, Loading, Mode

HERE = Path(__file__).resolve().parent / "nats"
BINARIES = ROOT / "target/peers"


def urls(hosts: list[Host], first_port: int) -> str:
    return ",".join(f"nats://{host.address}:{first_port + number}" for number, host in enumerate(hosts))


class Nats:
    name = "NATS"
    is_jvm = False

    @staticmethod
    def fetch() -> str:
        # go.mod has the server's version.
        output_of("go", "build", "-C", HERE, "-o", f"{BINARIES}/", ".", "github.com/nats-io/nats-server/v2")
        return "NATS " + output_of(BINARIES / "nats-server", "--version").strip().rpartition("v")[2]

    def start(self, cluster: Cluster, mode: Mode) -> None:
        for number, host in enumerate(cluster.hosts[:mode.servers]):
            directory = cluster.directory / f"n{number}"
            directory.mkdir()
            sync = "sync_interval: always" if mode.is_synced else ""
            lines = [f"server_name: n{number}", f"listen: {host.address}:{4222 + number}",
                     f'jetstream {{ store_dir: "{directory}/data", {sync} }}']
            if mode.servers > 1:
                routes = urls(cluster.hosts, 6222)
                lines.append(f"cluster {{ name: bench, listen: {host.address}:{6222 + number}, routes: [{routes}] }}")
            file = directory / "nats.conf"
            file.write_text("\n".join(lines) + "\n")
            cluster.add(Server([*host.enter, BINARIES / "nats-server", "-c", file], directory))

    def loading(self, cluster: Cluster, load: Load) -> Loading:
        words = load.words(cluster.run.warmup(1), cluster.run.seconds)
        addresses = urls(cluster.hosts[:len(cluster.servers)], 4222)
        return cluster.program([BINARIES / "nats", addresses, len(cluster.servers), *words], load.rate)
