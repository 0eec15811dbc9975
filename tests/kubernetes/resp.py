"""A minimal blocking RESP2 client."""

import socket
from typing import Any

CONNECT_SECONDS = 3
REPLY_SECONDS = 30

Address = tuple[str, int]
Argument = str | bytes | int


class ReplyError(Exception):
    """The server has answered with an error."""


class Connection:
    def __init__(self, address: Address, password: str) -> None:
        self.socket = socket.create_connection(address, CONNECT_SECONDS)
        self.socket.settimeout(REPLY_SECONDS)
        self.input = self.socket.makefile("rb")
        try:
            self.call("AUTH", password)
        except (OSError, ReplyError):
            self.close()
            raise

    def __enter__(self) -> "Connection":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def call(self, *arguments: Argument) -> Any:
        encoded = [argument if isinstance(argument, bytes) else str(argument).encode() for argument in arguments]
        strings = b"".join(b"$%d\r\n%s\r\n" % (len(argument), argument) for argument in encoded)
        self.socket.sendall(b"*%d\r\n%s" % (len(encoded), strings))
        return self.read()

    def info(self, field: str) -> int:
        fields = dict(line.split(":", 1) for line in self.call("INFO", "node").splitlines() if ":" in line)
        return int(fields[field])

    def read(self) -> Any:
        line = self.input.readline().decode()
        if not line:
            raise ConnectionResetError("the server has closed the connection")
        rest = line[1:].rstrip()
        match line[0]:
            case "-":
                raise ReplyError(rest)
            case ":":
                return int(rest)
            case "$" | "*" if rest == "-1":
                return None
            case "$":
                return self.input.read(int(rest) + 2)[:-2].decode()
            case "*":
                return [self.read() for _ in range(int(rest))]
            case _:
                return rest
