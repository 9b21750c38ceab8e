"""RocketMQ and Trireme, under the load of `mqbench`: a single master, or three replicas that elect one."""

import json
import subprocess

from beside import brokers
from beside.brokers import BINARIES, TRIREME, Broker


class RocketMQ:
    name = "RocketMQ"
    version = "5.5.0"
    warmup_seconds = 60

    def fetch(self):
        brokers.fetch(self.version)

    def command(self):
        return brokers.rocketmq(self.version)

    def acknowledged(self, mode):
        """Where a message is when its producer gets the answer, or None if the system does not have this mode."""
        if mode.servers == 1:
            return "on the disk" if mode.is_synced else "in the page cache"
        # DLedger syncs later, whatever flushDiskType says. Source: DLedger 0.3.2 `DLedgerMmapFileStore.appendAsFollower`.
        return None if mode.is_synced else "in the page caches of a majority"

    def start(self, mode, directory):
        # The store is deleted after the run, so that it may use the room that a broker otherwise leaves free.
        shared = {"brokerName": "bench", "brokerIP1": "127.0.0.1", "flushDiskType": "SYNC_FLUSH" if mode.is_synced else "ASYNC_FLUSH",
                  "diskSpaceWarningLevelRatio": 98}
        if mode.servers > 1:
            peers = ";".join(f"n{number}-127.0.0.1:{40911 + number}" for number in range(mode.servers))
            shared |= {"enableDLegerCommitLog": "true", "dLegerGroup": "bench", "dLegerPeers": peers, "sendMessageThreadPoolNums": 16}
        for number in range(mode.servers):
            own = {"dLegerSelfId": f"n{number}", "listenPort": 10911 + 10 * number}
            yield Broker(self.command(), directory / f"n{number}", {**shared, **own})

    def load(self, servers, load, warmup_seconds):
        file = servers[0].directory / f"load-{load.batch}.json"
        command = [BINARIES / "mqbench", "run", "--broker", f"127.0.0.1:{brokers.leader(servers).port}", "--size", load.body_bytes,
                   "--producers", load.connections, "--in-flight", load.in_flight // load.batch, "--batch", load.batch,
                   "--warmup", warmup_seconds, "--seconds", load.seconds, "--json", file]
        command += ["--rate", load.rate] if load.rate else []
        command += [word for server in servers for word in ("--pid", server.process.pid)]
        done = subprocess.run([str(word) for word in command], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        # It is there also when the broker has refused everything.
        if not file.exists():
            raise RuntimeError(done.stderr.strip())
        results = json.loads(file.read_text())
        if done.returncode or results["counts"]["refused"]:
            raise RuntimeError("; ".join(f"{refusals['count']} answers: {refusals['remark']}" for refusals in results["refusals"]))
        return {"messages": results["acknowledged_per_second"] * results["seconds"], "seconds": results["seconds"],
                "failed": results["counts"]["unanswered"],
                "cpu_seconds": sum(process["cpu_seconds"] for process in results["processes"]),
                "p50_us": results["send"]["p50_us"], "p99_us": results["send"]["p99_us"]}


class Trireme(RocketMQ):
    name = "Trireme"
    version = None
    warmup_seconds = 5

    def fetch(self):
        answer = subprocess.run([*TRIREME, "--version"], check=True, capture_output=True, text=True).stdout
        self.version = answer.split()[-1]

    def command(self):
        return TRIREME

    def acknowledged(self, mode):
        return "on the disks of a majority" if mode.servers > 1 and mode.is_synced else super().acknowledged(mode)
