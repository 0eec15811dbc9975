"""Sends a load to the servers of a world, and counts what each command costs them."""

import itertools
from random import Random

from cases import COLLECTIONS, KEYS, SCRIPTS, VALUE, WORKLOADS, key
from client import Client, Failure, expect_success

CONNECTIONS = 50

# Lone commands take turns on this many connections, which any number of workers in use divides.
LONE_CONNECTIONS = 28

# Microseconds for each, on a virtual machine of 2 GHz. A send includes its delivery on loopback.
PRICES = {
    "instructions": 0.0005,
    "sends": 6.0,
    "reads": 1.3,
    "file_writes": 2.0,
    "polls": 1.0,
    "signals": 1.5,
    "sleeps": 3.0,
    "wakeups": 4.0,
}

# No server runs a command in fewer.
MIN_INSTRUCTIONS = 500


class LoadGenerator:
    def __init__(self, world, ports):
        self.world = world
        self.ports = ports
        self.connections = {}
        self.admin = world.connect(ports[0])
        for script in SCRIPTS:
            expect_success(world.call(self.admin, "SCRIPT", "LOAD", script), "SCRIPT LOAD")
        self.fill()
        world.start_counting()

    def fill(self):
        clients = [Client(self.ports[0]) for _ in range(CONNECTIONS)]
        shares = [range(first, KEYS, CONNECTIONS) for first in range(CONNECTIONS)]
        pipelines = [[["SET", key(number), VALUE] for number in share] for share in shares]
        expect_success(self.world.exchange(clients, pipelines), "SET")
        expect_success(self.world.exchange(clients[:1], [COLLECTIONS]), "filling the collections")
        for client in clients:
            client.socket.close()

    def clients_of(self, port):
        if port not in self.connections:
            self.connections[port] = [Client(port) for _ in range(CONNECTIONS)]
            self.world.exchange(self.connections[port], [[["PING"]]] * CONNECTIONS)
        return self.connections[port]

    def measure(self, load, profiles):
        """The counts for each command, and their `cost` in microseconds."""
        world = self.world
        connections = self.clients_of(self.ports[-1 if load.is_forwarded else 0])
        random = Random(1)
        turns = itertools.count()
        is_lone = load.clients == 1

        def send(rounds):
            for number in range(rounds):
                clients = [connections[number % LONE_CONNECTIONS]] if is_lone else connections[: load.clients]
                began = world.now
                pipelines = [WORKLOADS[load.workload](random, next(turns)) for _ in clients]
                expect_success(world.exchange(clients, pipelines), load.workload)
                world.settle()
                world.advance_clock_to(began + (300_000 if is_lone else 1_000_000))

        # Periodic work is done beforehand. From then on, a timer fires only if a reply waits for it.
        world.rest()
        world.fires_timers = False
        send(LONE_CONNECTIONS if is_lone else 3)
        totals = world.measure(lambda: send(load.rounds), profiles)
        world.fires_timers = True
        counts = {name: totals[name] / (load.rounds * load.clients) for name in PRICES}
        if counts["instructions"] < MIN_INSTRUCTIONS:
            raise Failure("callgrind has counted nothing")
        counts["cost"] = sum(price * counts[name] for name, price in PRICES.items())
        return counts
