"""Increments counters through redis-py over TLS, and prints each key with its new value."""

import itertools
import os
import sys
import time

from redis import Redis, RedisCluster
from redis.exceptions import RedisClusterException, RedisError

KEYS = 20
PAUSE_SECONDS = 0.02


def main():
    mode, ca_file = sys.argv[1:]
    client = (RedisCluster if mode == "cluster" else Redis).from_url(os.environ["REDIS_URL"], ssl_ca_certs=ca_file)
    for key in itertools.cycle(range(KEYS)):
        try:
            print(key, client.incr(f"redis-py:{mode}:{key}"))
        except (RedisError, RedisClusterException) as error:
            print(error, file=sys.stderr)
        time.sleep(PAUSE_SECONDS)
