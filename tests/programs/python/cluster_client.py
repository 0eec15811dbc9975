"""Uses redis-py's RedisCluster at its defaults. Each line of the input names a step, whose result is printed."""

import os
import sys
import time

from redis import RedisCluster, RedisError
from redis.cluster import LoadBalancingStrategy
from redis.exceptions import RedisClusterException

KEYS = [f"key:{number}" for number in range(500)]
PATIENCE_SECONDS = 60
PAUSE_SECONDS = 0.1


def write(client):
    pipeline = client.pipeline()
    for key in KEYS:
        pipeline.set(key, key)
    return sum(pipeline.execute())


def read(client):
    pipeline = client.pipeline()
    for key in KEYS:
        pipeline.get(key)
    return sum(value == key for key, value in zip(KEYS, pipeline.execute(), strict=True))


def recover(client):
    """Retries a read, as an application does while a failover takes longer than the client's own retries."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            return client.get(KEYS[0])
        except (RedisError, RedisClusterException):
            if time.monotonic() > deadline:
                raise
            time.sleep(PAUSE_SECONDS)


STEPS = {
    "write": write,
    "read": read,
    "recover": recover,
    "scan": lambda client: len(set(client.scan_iter())),
    "keys": lambda client: len(client.keys(target_nodes=RedisCluster.PRIMARIES)),
    "dbsize": lambda client: client.dbsize(target_nodes=RedisCluster.PRIMARIES),
    "script": lambda client: client.evalsha(client.script_load("return #KEYS"), 1, KEYS[0]),
    "flushall": lambda client: all(client.flushall().values()),
}


def main():
    strategy = LoadBalancingStrategy.ROUND_ROBIN_REPLICAS if sys.argv[1] == "replicas" else None
    client = RedisCluster.from_url(os.environ["REDIS_URL"], decode_responses=True, load_balancing_strategy=strategy)
    for line in sys.stdin:
        print(STEPS[line.strip()](client))
