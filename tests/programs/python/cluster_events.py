"""Subscribes to keyspace events on every node with redis-py, writes keys, and checks that each is reported once."""

import os
import time

from redis import RedisCluster

KEYS = [f"key:{number}" for number in range(100)]


def main():
    cluster = RedisCluster.from_url(os.environ["REDIS_URL"], decode_responses=True)
    subscribers = {node.name: cluster.get_redis_connection(node).pubsub() for node in cluster.get_primaries()}
    for subscriber in subscribers.values():
        subscriber.subscribe("__keyevent@0__:set")
        assert subscriber.get_message(timeout=60)["type"] == "subscribe"
    for key in KEYS:
        cluster.set(key, "value")

    events = []
    deadline = time.monotonic() + 60
    while {key for _, key in events} != set(KEYS):
        assert time.monotonic() < deadline, events
        for name, subscriber in subscribers.items():
            while message := subscriber.get_message(timeout=0.01):
                events.append((name, message["data"]))
    assert sorted(events) == sorted((cluster.get_node_from_key(key).name, key) for key in KEYS), events
