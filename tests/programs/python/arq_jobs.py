"""arq: a worker runs jobs, and a job id is enqueued only once."""

import asyncio
import os

from arq import create_pool
from arq.connections import RedisSettings

from support import running

url = os.environ["REDIS_URL"]


async def add(_context, x, y):
    return x + y


# snippet: arq
class WorkerSettings:
    redis_settings = RedisSettings.from_dsn(url)
    functions = [add]


# end of snippet
async def enqueue_and_check():
    pool = await create_pool(WorkerSettings.redis_settings)
    jobs = [await pool.enqueue_job("add", n, n, _job_id=f"job-{n}") for n in range(10)]
    assert None not in jobs
    assert await pool.enqueue_job("add", 0, 0, _job_id="job-0") is None
    assert [await job.result(timeout=60) for job in jobs] == list(range(0, 20, 2))
    await pool.aclose()


def main():
    with running("arq", f"{__name__}.WorkerSettings"):
        asyncio.run(enqueue_and_check())
