"""Many requests at a time on one connection, written as Java's client writes them. A refusal is an error."""

import json
import re
import socket
import struct
from collections.abc import Container, Iterator, Sequence
from typing import NamedTuple

from beside.brokers import Connection, Keys, Refused

CODE, FLAG = re.compile(rb'"code": ?(-?\d+)'), re.compile(rb'"flag": ?(\d+)')
# Source: RocketMQ `RemotingCommand`.
RESPONSE, ONE_WAY = 1, 2
# Trireme marks an acknowledgement or a commit that came too late.
WITHOUT_EFFECT = b'"withoutEffect"'
WINDOW = 256
compact = json.JSONEncoder(separators=(",", ":")).encode


def request(code: int, fields: Keys, body: bytes = b"", flag: int = 0) -> bytes:
    texts = {name: str(value) for name, value in fields.items()}
    header = compact({"code": code, "extFields": texts, "flag": flag, "language": "JAVA", "opaque": 1,
                      "serializeTypeCurrentRPC": "JSON", "version": 475}).encode()
    return struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body


class Record(NamedTuple):
    queue: int
    queue_offset: int
    physical_offset: int


class Response(NamedTuple):
    header: bytes
    body: bytes

    def fields(self) -> dict[str, str]:
        return dict(json.loads(self.header).get("extFields", {}))

    def records(self) -> Iterator[Record]:
        at = 0
        while at < len(self.body):
            size, *place = struct.unpack_from(">i8xi4xqq", self.body, at)
            yield Record(*place)
            at += size


class Pipeline(Connection):
    def __init__(self, port: int, address: str = "127.0.0.1") -> None:
        super().__init__(port, address=address)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def run(self, requests: Sequence[bytes], window: int = WINDOW, harmless: Container[int] = ()) -> list[Response]:
        """Writes `window` requests at a time, and reads their responses. These may have another order."""
        responses = []
        for first in range(0, len(requests), window):
            some = requests[first : first + window]
            self.socket.sendall(b"".join(some))
            responses += [self.checked_response(harmless) for _ in some]
        return responses

    def one(self, code: int, fields: Keys, harmless: Container[int] = ()) -> Response:
        return self.run([request(code, fields)], harmless=harmless)[0]

    def checked_response(self, harmless: Container[int]) -> Response:
        """Skips the requests that a broker sends to its clients."""
        while True:
            if len(lengths := self.responses.read(8)) < 8:
                raise ConnectionError("the server closed the connection instead of responding")
            length, header_length = struct.unpack(">II", lengths)
            header = self.responses.read(header_length)
            body = self.responses.read(length - 4 - header_length)
            if not number(FLAG, header) & RESPONSE:
                continue
            if ((code := number(CODE, header)) and code not in harmless) or WITHOUT_EFFECT in header:
                raise Refused(f"a request failed: {header.decode()}")
            return Response(header, body)


def number(field: re.Pattern[bytes], header: bytes) -> int:
    if not (found := field.search(header)):
        raise RuntimeError(f"the header {header.decode()} has nothing like {field.pattern.decode()}")
    return int(found[1])
