"""Starts a mesh, or Valkey with a replica and an append-only file."""

import contextlib
import json
import random
import socket
import time

from client import ErrorReply, call_blocking

# The ports that each mesh gets.
MAX_NODES = 6

# The other ports of a node, relative to its client port.
PORT_OFFSETS = {"client": 0, "cluster": 1000, "console": 2000, "peer": 10000}

# A mesh has settled once its map has been the same for this many seconds.
STABLE_SECONDS = 8


def find_free_ports(count):
    """The first of `count` consecutive client ports."""

    def is_free(port):
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return True
        return False

    def are_free(first):
        return all(is_free(first + number + offset) for number in range(count) for offset in PORT_OFFSETS.values())

    return next(filter(are_free, random.sample(range(20000, 22000), 200)))


def start_mesh(world, binary, first_port, layout):
    """Returns the client ports. Those of a packed mesh are the head's, the tail's, and the third node's.

    A spread mesh grows one node at a time, as a real one does.
    """
    settings = [
        "failure_timeout=10s",
        f"placement.spread={'always' if layout.is_spread else 'never'}",
        f"node.workers={layout.workers}",
        "placement.follow_clients=false",
        "groups.auto=false",
    ]
    for number in range(layout.nodes):
        command = [binary, "node", "--name", f"n{number}", "--data-dir", str(world.folder / f"n{number}")]
        for name, offset in PORT_OFFSETS.items():
            command += [f"--{name}", f"127.0.0.1:{first_port + offset + number}"]
        if number > 0:
            command += ["--join", f"127.0.0.1:{first_port + PORT_OFFSETS['peer']}"]
        world.spawn(command + [f"--set={setting}" for setting in settings])
        nodes = number + 1
        if nodes == layout.nodes or (layout.is_spread and nodes > 1):
            chains = wait_until_settled(world, first_port, layout, nodes)
    chain = [] if layout.is_spread else chains[0]
    return [first_port + number for number in chain + [it for it in range(layout.nodes) if it not in chain]]


def wait_until_settled(world, first_port, layout, nodes):
    """Returns the numbers of the nodes in each chain."""
    admin = world.connect(first_port + PORT_OFFSETS["cluster"])
    history = []

    def is_settled():
        world.pass_time(1)
        reply = world.call(admin, "MESH", "MAP")
        if isinstance(reply, ErrorReply):
            return False
        mesh = json.loads(reply)
        replicas = [run["holders"] for run in mesh["runs"]]
        chains = [[int(replica["name"][1:]) for replica in chain] for chain in replicas]
        history.append((mesh["version"], chains))
        if not all([replica["state"] for replica in chain] == ["serving"] * 2 for chain in replicas):
            return False
        heads = {chain[0] for chain in chains}
        has_layout = len(heads) == nodes <= len(mesh.get("shards", [])) if layout.is_spread else len(heads) == 1
        return has_layout and history[-STABLE_SECONDS:] == [history[-1]] * STABLE_SECONDS

    world.wait_until(is_settled, "the mesh did not settle")
    return history[-1][1]


def start_valkey(world, binary, port):
    """Returns the primary's port, which stands for all those of a mesh."""
    # The replica's handshake blocks, so both run freely until it is over.
    world.run_freely()
    for number in range(2):
        folder = world.folder / f"v{number}"
        folder.mkdir()
        command = [binary, "--bind", "127.0.0.1", "--port", str(port + number), "--dir", str(folder)]
        command += ["--save", "", "--appendonly", "yes", "--hz", "1", "--dynamic-hz", "no"]
        command += ["--repl-diskless-sync-delay", "0", "--repl-timeout", "3600"]
        if number > 0:
            command += ["--replicaof", "127.0.0.1", str(port)]
        world.spawn(command)

    def reports(port, state):
        with contextlib.suppress(OSError, EOFError):
            info = call_blocking(port, "INFO")
            return isinstance(info, bytes) and state in info and b"aof_rewrite_in_progress:0" in info
        return False

    def is_linked():
        time.sleep(0.5)
        return reports(port, b"state=online") and reports(port + 1, b"master_link_status:up")

    world.wait_until(is_linked, "Valkey's replica did not connect")
    world.start_clock()
    world.wait_until(lambda: len(world.loops) == 2, "Valkey does not use the library")
    return [port]
