"""huey: a consumer runs an immediate and a scheduled task."""

import os

from huey import RedisHuey

from support import running

url = os.environ["REDIS_URL"]

# snippet: huey
huey = RedisHuey("tasks", url=url)
# end of snippet


@huey.task()
def add(x, y):
    return x + y


def main():
    with running("huey_consumer", f"{__name__}.huey"):
        assert add(2, 3).get(blocking=True, timeout=60) == 5
        assert add.schedule((4, 5), delay=1).get(blocking=True, timeout=60) == 9
    assert huey.pending_count() == 0
