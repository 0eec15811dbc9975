"""Helpers that the Python programs share."""

import contextlib
import os
import subprocess
import sys


@contextlib.contextmanager
def running(*command):
    """Runs a worker process for the duration of the block."""
    process = subprocess.Popen(command)
    try:
        yield
    finally:
        process.terminate()
        process.wait()


def record_done(number):
    """Records a finished job outside the server under test."""
    with open("done", "a") as file:
        file.write(f"{number}\n")


def run_role(worker_command, enqueue, held):
    """Runs the role that the first argument names. tests/cluster/clients/programs/failover.rs describes the roles."""
    role = sys.argv[1]
    if role == "work":
        os.execvp(worker_command[0], worker_command)
    elif role == "held":
        for number in held():
            print(number)
    else:
        for line in sys.stdin:
            try:
                enqueue(int(line))
                print(int(line))
            except Exception as error:
                print(f"job {int(line)}: {error!r}", file=sys.stderr)
