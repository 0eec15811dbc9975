"""Writes through redis-py's Sentinel client. tests/cluster/clients/programs/sentinel.rs describes the interface."""

import itertools
import os
import sys
import time

from redis import RedisError, Sentinel

PAUSE_SECONDS = 0.005


def main():
    service, protocol = sys.argv[1], int(sys.argv[2])
    addresses = [address.rsplit(":", 1) for address in os.environ["SENTINELS"].split(",")]
    sentinel = Sentinel([(host, int(port)) for host, port in addresses], sentinel_kwargs={"protocol": protocol})
    options = {"password": os.environ["PASSWORD"] or None, "protocol": protocol}
    assert sentinel.slave_for(service, **options).get("absent") is None
    client = sentinel.master_for(service, **options)
    for number in itertools.count():
        key = f"redis-py:{protocol}:{number}"
        try:
            client.set(key, key)
            print(key)
        except RedisError as error:
            print(f"{key}: {error!r}", file=sys.stderr)
        time.sleep(PAUSE_SECONDS)
