"""A RESP2 client that never blocks, because its caller also schedules the servers."""

import contextlib
import io
import socket


class Failure(Exception):
    """A measurement cannot go on."""


class ErrorReply(str):
    """An error that a server has replied with."""


def encode(command):
    arguments = [str(argument).encode() for argument in command]
    return b"*%d\r\n" % len(arguments) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in arguments)


def read_reply(stream):
    """Raises EOFError if the reply is incomplete."""
    line = stream.readline()
    if not line.endswith(b"\r\n"):
        raise EOFError
    kind = line[:1]
    rest = line[1:-2]
    if kind == b"+":
        return rest
    if kind == b"-":
        return ErrorReply(rest.decode())
    number = int(rest)
    if kind == b":":
        return number
    if number < 0:
        return None
    if kind == b"*":
        return [read_reply(stream) for _ in range(number)]
    value = stream.read(number + 2)
    if len(value) < number + 2:
        raise EOFError
    return value[:-2]


def expect_success(reply, what):
    """Fails on an error, also inside the reply to EXEC. A refused command would look cheap."""
    if isinstance(reply, ErrorReply):
        raise Failure(f"{what}: {reply}")
    if isinstance(reply, list):
        for element in reply:
            expect_success(element, what)


def call_blocking(port, *command):
    """For a server that runs freely."""
    with socket.create_connection(("127.0.0.1", port), timeout=30) as connection:
        connection.sendall(encode(command))
        return read_reply(connection.makefile("rb"))


class Client:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.setblocking(False)
        self.input = b""
        self.output = b""
        self.replies = []
        self.expected = 0

    def send(self, commands):
        self.output = b"".join(map(encode, commands))
        self.replies = []
        self.expected = len(commands)
        self.advance()

    def is_waiting(self):
        return len(self.replies) < self.expected

    def advance(self):
        """Sends and receives what it can. Returns whether any byte has moved."""
        sent = 0
        received = b""
        with contextlib.suppress(BlockingIOError):
            if self.output:
                sent = self.socket.send(self.output)
        with contextlib.suppress(BlockingIOError):
            received = self.socket.recv(1 << 20)
        self.output = self.output[sent:]
        self.input += received
        with contextlib.suppress(EOFError):
            while received:
                stream = io.BytesIO(self.input)
                self.replies.append(read_reply(stream))
                self.input = self.input[stream.tell() :]
        return bool(sent or received)
