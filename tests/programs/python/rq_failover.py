"""RQ's roles in the failover test."""

import os

from redis import Redis
from rq import Queue

from support import record_done, run_role

url = os.environ["REDIS_URL"]
queue = Queue(connection=Redis.from_url(url))


def held():
    """The jobs that a worker took and did not finish. RQ moves them to the failed registry, for `rq requeue`."""
    places = [queue.intermediate_queue, queue.started_job_registry, queue.failed_job_registry]
    return [queue.fetch_job(job_id).args[0] for place in places for job_id in place.get_job_ids()]


def main():
    run_role(["rq", "worker", "--url", url], lambda number: queue.enqueue(record_done, number), held)
