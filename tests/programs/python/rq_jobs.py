"""RQ: a worker runs a job, a job that depends on it, and a job that fails."""

import os

from redis import Redis
from rq import Queue

from support import running

url = os.environ["REDIS_URL"]


def add(x, y):
    return x + y


def result_of(job):
    """Each wait is shorter than redis-py's socket timeout, which a worker's start can exceed on a busy machine."""
    for _ in range(60):
        if result := job.latest_result(timeout=1):
            return result
    raise TimeoutError(f"job {job.id} has no result")


def main():
    # snippet: RQ
    queue = Queue(connection=Redis.from_url(url))
    job = queue.enqueue(add, 2, 3)
    # end of snippet
    dependent = queue.enqueue(add, 4, 5, depends_on=job)
    with running("rq", "worker", "--url", url):
        assert result_of(job).return_value == 5
        assert result_of(dependent).return_value == 9
        failing = queue.enqueue(add, 1, "one")
        assert "TypeError" in result_of(failing).exc_string
    assert queue.failed_job_registry.get_job_ids() == [failing.id]
    assert queue.count == 0
