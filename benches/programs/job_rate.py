"""Prints how many jobs per second a worker finishes.

The arguments are the file that gets a line per finished job, the lines that it has already, and the jobs to wait for.
"""

import sys
import time

TIMEOUT_SECONDS = 120

path, before, jobs = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
deadline = time.monotonic() + TIMEOUT_SECONDS
finished, first = -before, None
with open(path, "rb") as file:
    while finished < jobs:
        assert time.monotonic() < deadline, f"only {finished} of {jobs} jobs are done"
        time.sleep(0.01)
        finished += file.read().count(b"\n")
        if first is None and finished > 0:
            first = (time.monotonic(), finished)
print(round((finished - first[1]) / (time.monotonic() - first[0]), 1))
