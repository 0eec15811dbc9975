"""redis-py's bf(): every command, as the manuals of Redis and redis-py use it, in RESP2 and RESP3."""

import os

from redis import Redis, ResponseError


def error_of(call, *arguments, **options):
    try:
        call(*arguments, **options)
    except ResponseError as error:
        return str(error)
    raise AssertionError("the command succeeded")


def items_inserted(bf, key):
    info = bf.info(key)
    return info["Number of items inserted"] if isinstance(info, dict) else info.insertedNum


def add_and_check(bf):
    assert bf.reserve("bikes:models", 0.01, 1000)
    assert bf.add("bikes:models", "Smoky Mountain Striker") == 1
    assert bf.add("bikes:models", "Smoky Mountain Striker") == 0
    assert bf.exists("bikes:models", "Smoky Mountain Striker") == 1
    models = ["Rocky Mountain Racer", "Cloudy City Cruiser", "Windy City Wippet"]
    assert bf.madd("bikes:models", *models) == [1, 1, 1]
    assert bf.mexists("bikes:models", *models, "Unknown") == [1, 1, 1, 0]
    assert bf.card("bikes:models") == items_inserted(bf, "bikes:models") == 4
    assert bf.card("missing") == 0
    assert error_of(bf.reserve, "bikes:models", 0.01, 1000) == "item exists"


def insert_with_options(bf):
    assert error_of(bf.insert, "users", ["ann"], noCreate=True) == "not found"
    assert bf.insert("users", ["ann", "bob", "ann"], capacity=1000, error=0.001, expansion=4) == [1, 1, 0]
    assert bf.create("fixed", 0.001, 2, noScale=True)
    assert bf.madd("fixed", "a", "b") == [1, 1]
    assert error_of(bf.add, "fixed", "c") == "non scaling filter is full"


def copy_in_chunks(bf):
    items = [f"item:{number}" for number in range(1000)]
    bf.madd("scaled", *items)
    iterator, chunk = bf.scandump("scaled", 0)
    while iterator != 0:
        bf.loadchunk("copy", iterator, chunk)
        iterator, chunk = bf.scandump("scaled", iterator)
    assert all(bf.mexists("copy", *items))
    assert bf.card("copy") == bf.card("scaled")


def use_in_transaction_and_script(client):
    pipeline = client.pipeline()
    pipeline.execute_command("BF.ADD", "seen", "a")
    pipeline.execute_command("BF.EXISTS", "users", "bob")
    assert pipeline.execute() == [1, 1]
    assert client.eval("return redis.call('BF.MADD', KEYS[1], 'a', 'b')", 1, "seen") == [0, 1]
    assert client.eval("return redis.call('BF.INFO', KEYS[1], 'ITEMS')", 1, "seen") == [2]


def main():
    for protocol in (2, 3):
        client = Redis.from_url(os.environ["REDIS_URL"], protocol=protocol, decode_responses=True)
        add_and_check(client.bf())
        insert_with_options(client.bf())
        copy_in_chunks(client.bf())
        use_in_transaction_and_script(client)
        assert client.type("users") == "MBbloom--"
        assert client.delete("bikes:models", "users", "fixed", "scaled", "copy", "seen") == 6
