#!/usr/bin/env python3
"""Writes 600 MB that do not compress to a mesh, or checks every byte of them.

Usage: tests/deployment/dataset.py write|check HOST:PORT
"""

import random
import socket
import sys

KEYS = 6_000
VALUE_BYTES = 100_000
TIMEOUT_SECONDS = 60


def command(*arguments: bytes) -> bytes:
    return b"*%d\r\n" % len(arguments) + b"".join(bulk(argument) for argument in arguments)


def bulk(text: bytes) -> bytes:
    return b"$%d\r\n%s\r\n" % (len(text), text)


def main(mode: str, address: str) -> None:
    host, port = address.rsplit(":", 1)
    connection = socket.create_connection((host, int(port)), TIMEOUT_SECONDS)
    replies = connection.makefile("rb")
    for number in range(KEYS):
        key = b"dataset:%d" % number
        value = random.Random(number).randbytes(VALUE_BYTES)
        request, expected = {
            "write": (command(b"SET", key, value), b"+OK\r\n"),
            "check": (command(b"GET", key), bulk(value)),
        }[mode]
        connection.sendall(request)
        reply = replies.readline()
        if reply == b"$%d\r\n" % VALUE_BYTES:
            reply += replies.read(VALUE_BYTES + 2)
        if reply != expected:
            sys.exit(f"{key.decode()} is answered by {reply[:200]!r}")


if __name__ == "__main__":
    main(*sys.argv[1:])
