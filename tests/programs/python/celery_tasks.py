"""Celery: a worker runs tasks and a chord, and the results come back through the result backend."""

import os

from celery import Celery, chord

from support import running

url = os.environ["REDIS_URL"]

# snippet: Celery
app = Celery("tasks", broker=url, backend=url)


@app.task
def add(x, y):
    return x + y


# end of snippet
@app.task
def total(numbers):
    return sum(numbers)


def main():
    with running("celery", "--app", __name__, "worker"):
        assert add.delay(2, 3).get(timeout=60) == 5
        assert chord(add.s(n, n) for n in range(10))(total.s()).get(timeout=60) == 90
        assert app.control.ping(timeout=60, limit=1), "the worker answers a broadcast"
