"""Increments counters through redis-py. tests/cluster/clients/programs/client_errors.rs describes the output."""

import itertools
import os
import sys
import time

from redis import Redis, RedisCluster

KEYS = 50
PAUSE_SECONDS = 0.005


def main():
    mode = sys.argv[1]
    client = (RedisCluster if mode == "cluster" else Redis).from_url(os.environ["REDIS_URL"])
    for key in itertools.cycle(range(KEYS)):
        try:
            result = client.incr(f"redis-py:{mode}:{key}")
        except Exception as error:
            result = f"{type(error).__name__}: {error}"
        print(int(time.monotonic() * 1000), key, result)
        time.sleep(PAUSE_SECONDS)
