"""Counts the instructions, system calls and wake-ups per command of a mesh, beside Valkey with a replica and AOF.

The machine's load does not change the counts. They leave out cache misses, periodic work and the archive's thread.
Exits with 1 if a case costs more than its limit. Needs a C compiler and valgrind.
"""

import argparse
import dataclasses
import multiprocessing
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import callgrind
import servers
from cases import LIMITS
from client import Failure
from loads import LoadGenerator
from world import World

COLUMNS = {"instructions": "instr", "sends": "sends", "reads": "reads", "wakeups": "wakes", "cost": "us"}


def program(name):
    path = shutil.which(name)
    if not path:
        raise argparse.ArgumentTypeError(f"{name} is not a program")
    return str(Path(path).absolute())


def parse_arguments():
    parser = argparse.ArgumentParser(prog="tests/costs", description=__doc__)
    parser.add_argument("--keyval", type=program, default="target/release/keyval", help="the binary of `make build`")
    parser.add_argument("--valkey", type=program, default=os.environ.get("KEYVAL_VALKEY", "valkey-server"))
    parser.add_argument("--profiles", type=Path, help="a folder for the callgrind files of each case")
    parser.add_argument("words", nargs="*", help="only the cases whose titles have all these words")
    arguments = parser.parse_args()
    for tool in ("cc", "objcopy", "valgrind"):
        if not shutil.which(tool):
            parser.error(f"{tool} is not installed")
    return arguments


def choose_loads(words):
    """The loads of each layout that has any."""
    chosen = {}
    for layout, limits in LIMITS.items():
        for load in limits:
            if all(word in f"{layout}: {load}" for word in words):
                chosen.setdefault(layout, []).append(load)
    if not chosen:
        raise Failure(f"no case has the words {' '.join(words)}")
    return chosen


def on_valkey(load):
    return dataclasses.replace(load, is_forwarded=False)


def measure_layout(layout, loads, port, library, arguments):
    """The counts of each load. Without a layout, they are Valkey's."""
    signal.signal(signal.SIGTERM, exit_cleanly)
    with World(library) as world:
        if layout:
            ports = servers.start_mesh(world, arguments.keyval, port, layout)
        else:
            ports = servers.start_valkey(world, arguments.valkey, port)
        generator = LoadGenerator(world, ports)
        results = {}
        for load in loads:
            name = re.sub(r"\W+", "-", f"{layout or 'valkey'} {load}")
            results[load] = generator.measure(load, arguments.profiles and arguments.profiles / name)
        return results


def measure_all(chosen, arguments):
    peer_loads = list(dict.fromkeys(on_valkey(load) for loads in chosen.values() for load in loads))
    layouts = {None: peer_loads, **chosen}
    first_port = servers.find_free_ports(servers.MAX_NODES * len(layouts))
    with tempfile.TemporaryDirectory() as folder, multiprocessing.Pool(len(layouts)) as pool:
        library = Path(folder) / callgrind.LIBRARY_NAME
        source = Path(__file__).with_name("step.c")
        subprocess.run(["cc", "-O2", "-Wall", "-Wextra", "-shared", "-fPIC", source, "-o", library], check=True)
        if not arguments.profiles:
            # Valgrind starts much faster without the line tables.
            stripped = f"{folder}/keyval"
            subprocess.run(["objcopy", "--strip-debug", arguments.keyval, stripped], check=True)
            arguments.keyval = stripped
        jobs = [
            (layout, loads, first_port + servers.MAX_NODES * number, library, arguments)
            for number, (layout, loads) in enumerate(layouts.items())
        ]
        results = pool.starmap(measure_layout, jobs, chunksize=1)
        pool.close()
        pool.join()
    return dict(zip(layouts, results, strict=True))


def format_counts(counts):
    return "".join(f"{counts[name]:8.{0 if name == 'instructions' else 2}f}" for name in COLUMNS)


def report(results):
    """Prints the table, and returns the titles of the cases that are over their limits."""
    valkey = results.pop(None)
    header = "".join(f"{title:>8}" for title in COLUMNS.values())
    print(f"{'per command: keyval | Valkey':38}{header} |{header}  ratio (limit)")
    over = []
    for layout, loads in results.items():
        for load, counts in loads.items():
            title = f"{layout}: {load}"
            peer = valkey[on_valkey(load)]
            ratio = counts["cost"] / peer["cost"]
            limit = LIMITS[layout][load]
            print(f"{title:38}{format_counts(counts)} |{format_counts(peer)}  {ratio:5.2f} ({limit})")
            if ratio > limit:
                over.append(title)
    return over


def exit_cleanly(*_):
    """Unwinds, which stops the servers."""
    sys.exit(1)


def main():
    signal.signal(signal.SIGTERM, exit_cleanly)
    arguments = parse_arguments()
    try:
        over = report(measure_all(choose_loads(arguments.words), arguments))
    except Failure as failure:
        sys.exit(f"error: {failure}")
    if over:
        sys.exit(f"over the limit: {'; '.join(over)}")


if __name__ == "__main__":
    main()
