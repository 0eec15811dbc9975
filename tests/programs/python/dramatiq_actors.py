"""Dramatiq: a worker processes immediate and delayed messages, and stores their results."""

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from support import running

url = os.environ["REDIS_URL"]

# snippet: Dramatiq
broker = RedisBroker(url=url)
broker.add_middleware(Results(backend=RedisBackend(url=url)))
dramatiq.set_broker(broker)
# end of snippet


@dramatiq.actor(store_results=True)
def add(x, y):
    return x + y


def main():
    with running("dramatiq", __name__):
        messages = [add.send(2, 3), add.send_with_options(args=(4, 5), delay=100)]
        assert [message.get_result(block=True, timeout=60_000) for message in messages] == [5, 9]
        broker.join(add.queue_name, timeout=60_000)
