"""RQ: a worker runs a job, a job that depends on it, and a job that fails."""

import os

from redis import Redis
from rq import Queue

from support import running

url = os.environ["REDIS_URL"]


def add(x, y):
    return x + y


def main():
    # snippet: RQ
    queue = Queue(connection=Redis.from_url(url))
    job = queue.enqueue(add, 2, 3)
    # end of snippet
    dependent = queue.enqueue(add, 4, 5, depends_on=job)
    with running("rq", "worker", "--url", url):
        assert job.latest_result(timeout=60).return_value == 5
        assert dependent.latest_result(timeout=60).return_value == 9
        failing = queue.enqueue(add, 1, "one")
        assert "TypeError" in failing.latest_result(timeout=60).exc_string
    assert queue.failed_job_registry.get_job_ids() == [failing.id]
    assert queue.count == 0
