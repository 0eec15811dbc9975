"""redis-py's Lock: threads increment a counter with GET and SET, and lose no update."""

import os
from concurrent.futures import ThreadPoolExecutor

from redis import Redis

url = os.environ["REDIS_URL"]


def increment(_):
    # snippet: redis-py Lock
    with Redis.from_url(url) as client, client.lock("counter-lock", timeout=60):
        client.set("counter", int(client.get("counter") or 0) + 1)
    # end of snippet


def main():
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(increment, range(40)))
    client = Redis.from_url(url)
    assert client.get("counter") == b"40"
    with client.lock("lock", timeout=60) as lock:
        assert not client.lock("lock").acquire(blocking=False)
        assert lock.extend(60) and client.ttl("lock") > 60
    assert not lock.locked()
