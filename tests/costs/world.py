"""Runs the event loops of servers one at a time, under one virtual clock. step.c is the servers' side."""

import contextlib
import ctypes
import mmap
import os
import select
import shutil
import socket
import struct
import subprocess
import tempfile
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

import callgrind
from client import Client, Failure

COUNTS = ("sends", "reads", "polls", "signals", "sleeps", "wakeups", "bytes", "clocks", "file_writes")

RUN = b"g"
START_COUNTING = b"s"
ZERO_COUNTS = b"z"
DUMP_COUNTS = b"d"

# The shared file begins with these numbers. Each further slot belongs to a thread.
NOW, WALL_OFFSET, THREAD_COUNT, IS_STEPPED = range(4)
SLOT_BYTES = 128
MAX_THREADS = 1023
IDENTITY = struct.Struct("qq32s")

TIMEOUT_SECONDS = 900


@dataclass
class EventLoop:
    connection: socket.socket
    epoll: int
    process: int
    thread: int
    deadline: int = 0
    is_running: bool = True

    def has_stopped_within(self, seconds):
        return bool(select.select([self.connection], [], [], seconds)[0])


def shorten_time_slice():
    """A short slice gets no more CPU, but each switch between servers waits less on a busy machine."""
    if os.uname().machine == "x86_64":
        sched_setattr = 314
        attributes = struct.pack("IIQiIQQQ", 48, 0, 0, os.nice(0), 0, 100_000, 0, 0)
        ctypes.CDLL(None).syscall(sched_setattr, 0, attributes, 0)


class World:
    def __init__(self, library):
        shorten_time_slice()
        self.library = library
        self.folder = Path(tempfile.mkdtemp(dir=library.parent))
        self.processes = []
        self.loops = []
        # While servers start, a thread may wait for another, so the scheduler does not wait for it.
        self.has_started = False
        self.fires_timers = True
        with (self.folder / "counts").open("w+b") as file:
            file.truncate(SLOT_BYTES * (1 + MAX_THREADS))
            self.memory = mmap.mmap(file.fileno(), 0)
        self.shared = memoryview(self.memory).cast("q")
        self.start_clock()
        self.listener = socket.socket(socket.AF_UNIX)
        self.listener.bind(str(self.folder / "socket"))
        self.listener.listen(128)
        self.poller = select.poll()
        self.poller.register(self.listener, select.POLLIN)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
            process.wait()

    @property
    def now(self):
        return self.shared[NOW]

    def advance_clock_to(self, nanoseconds):
        self.shared[NOW] = max(self.now, nanoseconds)

    def start_clock(self):
        # It runs ahead of the kernel's, or a timed wait of another thread would end at once, again and again.
        self.shared[NOW] = time.monotonic_ns() + 3000 * 10**9
        self.shared[WALL_OFFSET] = time.time_ns() - self.now
        self.shared[IS_STEPPED] = 1

    def run_freely(self):
        self.shared[IS_STEPPED] = 0

    def spawn(self, command):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("KEYVAL__")}
        environment["LD_PRELOAD"] = str(self.library)
        environment["STEP_COUNTS"] = str(self.folder / "counts")
        environment["STEP_SOCKET"] = str(self.folder / "socket")
        command = callgrind.command_line(self.folder) + command
        with (self.folder / f"log{len(self.processes)}").open("w") as log:
            self.processes.append(subprocess.Popen(command, env=environment, cwd=self.folder, stdout=log, stderr=log))

    def order(self, loop, order):
        if loop.is_running:
            self.wait_for(loop)
        loop.connection.sendall(order)
        loop.is_running = True
        if order != RUN or self.has_started or loop.has_stopped_within(3):
            self.wait_for(loop)

    def order_all(self, order):
        # Callgrind zeroes and dumps the counts of the calling thread only.
        for loop in self.loops:
            self.order(loop, order)

    def wait_for(self, loop):
        message = loop.connection.recv(8)
        if not message:
            logs = "\n".join(log.read_text()[-500:] for log in self.folder.glob("log*"))
            raise Failure(f"a server has ended:\n{logs}")
        loop.is_running = False
        loop.deadline = struct.unpack("q", message)[0]

    def accept_loop(self):
        connection, _ = self.listener.accept()
        identity, descriptors, _, _ = socket.recv_fds(connection, IDENTITY.size, 1)
        process, thread, _ = IDENTITY.unpack(identity)
        self.loops.append(EventLoop(connection, descriptors[0], process, thread))
        self.poller.register(descriptors[0], select.POLLIN)
        # In the order of their start, even if thread ids have wrapped around.
        processes = [process.pid for process in self.processes]
        self.loops.sort(key=lambda loop: (processes.index(loop.process), loop.thread < loop.process, loop.thread))

    def readable(self, wait_ms=0):
        return {descriptor for descriptor, _ in self.poller.poll(wait_ms)}

    def settle(self, wait_ms=0):
        """Runs the loops in a fixed order until none has anything to do. Returns whether any has run."""
        has_run = False
        while True:
            readable = self.readable(0 if has_run else wait_ms)
            if self.listener.fileno() in readable:
                self.accept_loop()
            elif self.run_ready_loops(readable):
                has_run = True
            else:
                return has_run

    def run_ready_loops(self, readable):
        has_run = False
        for loop in self.loops:
            if loop.is_running and loop.has_stopped_within(0):
                self.wait_for(loop)
            is_due = self.fires_timers and loop.deadline <= self.now
            if not loop.is_running and (loop.epoll in readable or is_due):
                self.order(loop, RUN)
                has_run = True
                readable = self.readable()
        return has_run

    def pass_time(self, seconds):
        end = self.now + int(seconds * 1e9)
        fired_timers = self.fires_timers
        self.fires_timers = True
        while self.now < end:
            self.advance_clock_to(min([end] + [loop.deadline for loop in self.loops if not loop.is_running]))
            self.settle()
        self.fires_timers = fired_timers

    def wait_until(self, condition, what):
        end = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            if time.monotonic() > end:
                raise Failure(f"timed out: {what}")
            self.settle(50)
            self.pass_time(0.05)

    def connect(self, port):
        clients = []

        def is_open():
            with contextlib.suppress(OSError):
                clients.append(Client(port))
            return bool(clients)

        self.wait_until(is_open, f"connecting to port {port}")
        self.call(clients[0], "PING")
        return clients[0]

    def exchange(self, clients, pipelines):
        """Each client sends its commands before any server runs. Returns the replies of each."""
        for client, commands in zip(clients, pipelines, strict=True):
            client.send(commands)
        end = time.monotonic() + TIMEOUT_SECONDS
        while waiting := [client for client in clients if client.is_waiting()]:
            has_run = self.settle()
            has_moved = [client.advance() for client in waiting]
            if not any(has_moved) and not has_run and not self.settle(3):
                self.pass_time(0.001 if self.has_started else 0.02)
            if time.monotonic() > end:
                raise Failure("timed out: waiting for a reply")
        return [client.replies for client in clients]

    def call(self, client, *command):
        return self.exchange([client], [[command]])[0][0]

    def start_counting(self):
        self.order_all(RUN)
        self.order_all(START_COUNTING)
        self.has_started = True

    def has_busy_thread(self):
        for process in self.processes:
            for stat in Path(f"/proc/{process.pid}/task").glob("*/stat"):
                with contextlib.suppress(OSError):
                    if stat.read_text().rsplit(")", 1)[1].split()[0] in "RD":
                        return True
        return False

    def rest(self):
        """Lets the timers fire, and the archive write what it has."""
        self.pass_time(0.25)
        end = time.monotonic() + 20
        while self.has_busy_thread() and time.monotonic() < end:
            time.sleep(0.05)
        self.settle(2)

    def system_calls(self):
        totals = Counter()
        for slot in range(1, 1 + min(self.shared[THREAD_COUNT], MAX_THREADS)):
            counts = struct.unpack_from(f"{len(COUNTS)}q", self.memory, slot * SLOT_BYTES + IDENTITY.size)
            totals.update(dict(zip(COUNTS, counts, strict=True)))
        return totals

    def measure(self, work, profiles):
        """The counts of all servers during the work. The folder `profiles`, if any, gets the callgrind files."""
        self.order_all(ZERO_COUNTS)
        before = self.system_calls()
        work()
        self.order_all(DUMP_COUNTS)
        counts = self.system_calls() - before
        for number, process in enumerate(self.processes):
            for path in self.folder.glob(f"out.{process.pid}.*-*"):
                counts["instructions"] += callgrind.count_instructions(path)
                if profiles:
                    profiles.mkdir(parents=True, exist_ok=True)
                    shutil.copy(path, profiles / f"node{number}-thread{path.name.rsplit('-', 1)[1]}")
                path.unlink()
        return counts
