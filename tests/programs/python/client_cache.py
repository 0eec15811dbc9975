"""Reads keys through redis-py's client-side cache.

tests/cluster/clients/programs/client_cache.rs describes the interface.
"""

import os
import sys

from redis import Redis
from redis.cache import CacheConfig


def cached_replies(client):
    return {key.redis_keys[0]: entry for key, entry in client.get_cache().collection.items()}


def main():
    keys = [f"key:{number}" for number in range(int(sys.argv[1]))]
    client = Redis.from_url(os.environ["REDIS_URL"], protocol=3, cache_config=CacheConfig(), decode_responses=True)
    for _ in sys.stdin:
        before = cached_replies(client)
        values = [str(client.get(key)) for key in keys]
        cached = sum(before.get(key) is entry for key, entry in cached_replies(client).items())
        print(f"{' '.join(values)}: {cached} cached")


main()
