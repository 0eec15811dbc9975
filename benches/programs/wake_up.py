"""Prints the median time in microseconds from sending RPUSH until a client that is blocked in BLPOP has the element."""

import os
import socket
import statistics
import time
from urllib.parse import urlparse

SAMPLES = 1000
# Long enough for a forwarded BLPOP to reach the head, and for the servers to go idle.
PAUSE_SECONDS = 0.003


def expect(stream, reply):
    received = stream.read(len(reply))
    assert received == reply, received


def connect():
    """A plain socket, because a client library would add more time than is measured."""
    url = urlparse(os.environ["REDIS_URL"])
    connection = socket.create_connection((url.hostname, url.port), timeout=10)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    stream = connection.makefile("rb")
    connection.sendall(f"SELECT {url.path[1:]}\r\n".encode())
    expect(stream, b"+OK\r\n")
    return connection, stream


def main():
    (waiter, popped), (pusher, pushed) = connect(), connect()
    latencies = []
    for _ in range(SAMPLES):
        waiter.sendall(b"BLPOP list 0\r\n")
        time.sleep(PAUSE_SECONDS)
        start = time.perf_counter_ns()
        pusher.sendall(b"RPUSH list x\r\n")
        expect(popped, b"*2\r\n$4\r\nlist\r\n$1\r\nx\r\n")
        latencies.append(time.perf_counter_ns() - start)
        expect(pushed, b":1\r\n")
    print(round(statistics.median(latencies) / 1000))
