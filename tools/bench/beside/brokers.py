"""Brokers of RocketMQ and of Trireme: both read the same configuration files and serve the same requests."""

import base64
import hmac
import json
import socket
import ssl
import struct
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, Self, TypeVar

from beside.processes import Server

ROOT = Path(__file__).resolve().parents[3]
BINARIES = ROOT / "target/release"
# A busy machine may need minutes for a JVM.
START_SECONDS = 300
# Source: RocketMQ `RequestCode`.
SEND, PULL, UPDATE_OFFSET, CLUSTER_INFO, UPDATE_GROUP = 10, 11, 15, 106, 200
MAX_OFFSET = 30

Keys = Mapping[str, object]
Found = TypeVar("Found")


class Refused(RuntimeError):
    """A server has refused requests, so that the others say nothing of its speed."""


class Broker(Server):
    """A broker of RocketMQ or Trireme with these settings."""

    def __init__(self, command: Sequence[object], directory: Path, settings: Keys) -> None:
        self.address = str(settings.get("brokerIP1", "127.0.0.1"))
        self.port = int(str(settings["listenPort"]))
        super().__init__([*command, "-c", configure(directory, settings)], directory)


def configure(directory: Path, settings: Keys) -> Path:
    """Writes the file of a broker whose store is in this directory."""
    directory.mkdir(exist_ok=True)
    root = {"storePathRootDir": directory / "store", "storePathCommitLog": directory / "store/commitlog"}
    file = directory / "broker.conf"
    file.write_text("".join(f"{key}={value}\n" for key, value in {**settings, **root}.items()))
    return file


def frame(code: int, fields: Keys, body: bytes = b"", flag: int = 0, opaque: int = 1) -> bytes:
    head = {"code": code, "language": "JAVA", "version": 401, "opaque": opaque, "flag": flag, "extFields": fields}
    header = json.dumps(head).encode()
    return struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body


def send_fields(topic: str, queue: int, is_batch: bool = False, properties: str = "") -> Keys:
    return {"producerGroup": "bench", "topic": topic, "defaultTopic": "TBW102", "defaultTopicQueueNums": 8,
            "queueId": queue, "sysFlag": 0, "bornTimestamp": int(time.time() * 1000), "flag": 0,
            "properties": properties, "reconsumeTimes": 0, "unitMode": False, "batch": is_batch}


class User(NamedTuple):
    name: str
    password: str

    def signed(self, fields: Keys, body: bytes) -> Keys:
        """Source: RocketMQ `AclClientRPCHook`."""
        texts = {key: value if isinstance(value, str) else json.dumps(value) for key, value in fields.items()}
        texts["AccessKey"] = self.name
        content = "".join(texts[key] for key in sorted(texts)).encode() + body
        return texts | {"Signature": base64.b64encode(hmac.digest(self.password.encode(), content, "sha1")).decode()}


class Connection:
    """One request at a time."""

    def __init__(self, port: int, timeout: float = 60, address: str = "127.0.0.1", tls: ssl.SSLContext | None = None,
                 user: User | None = None) -> None:
        plain = socket.create_connection((address, port), timeout)
        self.socket = tls.wrap_socket(plain, server_hostname=address) if tls else plain
        self.user = user
        self.responses = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.responses.close()
        self.socket.close()

    def ask(self, code: int, fields: Keys, body: bytes = b"") -> tuple[dict[str, Any], bytes]:
        """The header and the body of the response."""
        self.socket.sendall(frame(code, self.user.signed(fields, body) if self.user else fields, body))
        return self.next_response()

    def next_response(self) -> tuple[dict[str, Any], bytes]:
        if len(lengths := self.responses.read(8)) < 8:
            raise ConnectionError("the server closed the connection instead of responding")
        length, header_length = struct.unpack(">II", lengths)
        response, header_length = self.responses.read(length - 4), header_length & 0xFFFFFF
        return json.loads(response[:header_length]), response[header_length:]

    def call(self, code: int, fields: Keys, body: bytes = b"") -> tuple[dict[str, str], bytes]:
        """The fields and the body of a response that must be a success."""
        header, body = self.ask(code, fields, body)
        if header["code"]:
            raise Refused(f"request {code} failed: {header}")
        return header.get("extFields", {}), body

    def send(self, topic: str, queue: int, body: bytes, is_batch: bool = False, properties: str = "") -> dict[str, str]:
        return self.call(SEND, send_fields(topic, queue, is_batch, properties), body)[0]

    def pull_records(self, topic: str, queue: int, offset: int) -> tuple[int, bytes]:
        """Returns the next offset and the messages. A response without a message is an error."""
        fields = {"consumerGroup": "old", "topic": topic, "queueId": queue, "queueOffset": offset, "maxMsgNums": 32,
                  "sysFlag": 4, "subscription": "*", "subVersion": 0, "commitOffset": 0, "suspendTimeoutMillis": 0}
        response, records = self.call(PULL, fields)
        return int(response["nextBeginOffset"]), records


def until(what: str, found: Callable[[], Found | None], servers: Sequence[Server], pause: float = 0.02) -> Found:
    """Repeats `found` until it returns something true. Servers that start may refuse connections and requests."""
    end = time.monotonic() + START_SECONDS
    while time.monotonic() < end and any(server.is_running() for server in servers):
        with suppress(OSError, RuntimeError):
            if result := found():
                return result
        time.sleep(pause)
    raise RuntimeError("\n".join([*(server.last_lines() for server in servers), f"gave up waiting for {what}"]))


def taker(brokers: Sequence[Broker], may_forward: bool = True) -> Broker:
    """A broker that takes messages, as soon as there is one. Followers of ours pass them to their leader."""

    def takes(broker: Broker) -> bool:
        with suppress(OSError, Refused), Connection(broker.port, 1, broker.address) as connection:
            return "forwardedTo" not in connection.send("BENCH", 0, b"x" * 100) or may_forward
        return False

    return until("a broker that takes messages", lambda: next(filter(takes, brokers), None), brokers)


def leader(brokers: Sequence[Broker]) -> Broker:
    return taker(brokers, may_forward=False)
