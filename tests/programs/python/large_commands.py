"""redis-py: a bulk load in single commands and in one default pipeline, which is a transaction."""

import os

from redis import Redis


def main():
    client = Redis.from_url(os.environ["REDIS_URL"], socket_timeout=60)
    assert client.zadd("scores", {f"member{number}": number for number in range(500_000)}) == 500_000

    keys = [f"key{number}" for number in range(150_000)]
    pipeline = client.pipeline()
    for key in keys:
        pipeline.set(key, key)
    assert pipeline.execute() == [True] * len(keys)
    assert client.mget(keys) == [key.encode() for key in keys]
    assert client.delete(*keys) == len(keys)

    assert client.scan(0, count=1000) == (0, [b"scores"])
