"""Celery's roles in the failover test."""

import base64
import json
import os

from celery import Celery
from redis import Redis

from support import record_done, run_role

url = os.environ["REDIS_URL"]
app = Celery("failover", broker=url, backend=url)


@app.task
def job(number):
    record_done(number)


def held():
    """The unacknowledged messages, which Celery delivers again after its visibility timeout."""
    for entry in Redis.from_url(url).hvals("unacked"):
        message, _exchange, _routing_key = json.loads(entry)
        arguments, _keywords, _options = json.loads(base64.b64decode(message["body"]))
        yield arguments[0]


def main():
    run_role(["celery", "--app", __name__, "worker"], job.delay, held)
