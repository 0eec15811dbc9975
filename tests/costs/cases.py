"""What is measured, and the most that each case may cost over Valkey."""

import hashlib
from dataclasses import dataclass

KEYS = 5000
VALUE = "v" * 64
BITS = 1 << 19

THREE_KEYS_SCRIPT = "redis.call('SET', KEYS[2], redis.call('GET', KEYS[1])) return redis.call('INCR', KEYS[3])"

# Adds a job and takes it again, with the commands that a queue library uses.
JOB_SCRIPT = """
local id = redis.call('INCR', KEYS[1])
local job = KEYS[2] .. id
redis.call('HSET', job, 'name', 'send', 'data', ARGV[1], 'at', id)
redis.call('LPUSH', KEYS[3], id)
redis.call('XADD', KEYS[4], 'MAXLEN', '~', 1000, '*', 'event', 'added', 'job', id)
redis.call('RPOP', KEYS[3])
local data = redis.call('HGETALL', job)
redis.call('ZADD', KEYS[5], id, id)
redis.call('DEL', job)
return data
"""

SCRIPTS = (THREE_KEYS_SCRIPT, JOB_SCRIPT)


def key(number):
    return f"key:{number % KEYS}"


def evalsha(script, keys, *arguments):
    return ["EVALSHA", hashlib.sha1(script.encode()).hexdigest(), len(keys), *keys, *arguments]


def mset(_, turn):
    return [["MSET", *(word for number in range(10) for word in (key(10 * turn + number), VALUE))]]


def three_keys(random, turn):
    keys = [key(random.randrange(KEYS)), f"target:{turn % KEYS}", f"count:{turn % KEYS}"]
    return [evalsha(THREE_KEYS_SCRIPT, keys)]


def numbers(first, count):
    return range(first, first + count)


def scored(first, count):
    return [word for number in numbers(first, count) for word in (number * 7919 % 10_007, f"member:{number:08}")]


# What the workloads read, besides the strings.
COLLECTIONS = [
    *(["RPUSH", "backlog", *numbers(first, 500)] for first in range(0, 1000, 500)),
    *(["SADD", "members", *(f"member:{number}" for number in numbers(first, 500))] for first in range(0, 3000, 500)),
    *(["PFADD", f"day:{first // 2500}", *numbers(first, 500)] for first in range(0, 5000, 500)),
    *(["ZADD", f"board:{first // 5000}", *scored(first, 500)] for first in range(0, 10_000, 500)),
    ["SETRANGE", "bitmap", 0, "U" * (BITS // 8)],
]

# The commands that a client sends together, from a seeded generator and a number that is new each time.
WORKLOADS = {
    "SET": lambda random, _: [["SET", key(random.randrange(KEYS)), VALUE]],
    "GET": lambda random, _: [["GET", key(random.randrange(KEYS))]],
    "MSET": mset,
    "DEL-missing": lambda _, turn: [["DEL", *(f"none:{10 * turn + number}" for number in range(10))]],
    "script": three_keys,
    "job": lambda *_: [evalsha(JOB_SCRIPT, ["q:id", "q:job:", "q:wait", "q:events", "q:done"], VALUE)],
    "MULTI": lambda *_: [["MULTI"], ["SADD", "queues", "default"], ["LPUSH", "queue:default", VALUE], ["EXEC"]],
    "DBSIZE": lambda *_: [["DBSIZE"]],
    "INFO": lambda *_: [["INFO"]],
    "SCAN": lambda *_: [["SCAN", 0, "COUNT", 100]],
    "BRPOP": lambda *_: [["BRPOP", "urgent", "backlog", 0]],
    "BRPOP-one": lambda *_: [["BRPOP", "backlog", 0]],
    "GET-SET": lambda random, turn: [["GET", key(turn)], ["SET", key(random.randrange(KEYS)), VALUE]],
    "STORE-DEL": lambda *_: [["SUNIONSTORE", "union", "members"], ["DEL", "union"]],
    "COPY": lambda *_: [["COPY", "members", "copy", "REPLACE"]],
    "ZUNIONSTORE": lambda *_: [["ZUNIONSTORE", "total", 2, "board:0", "board:1"]],
    "SETBIT-20": lambda random, _: [["SETBIT", "bitmap", random.randrange(BITS), bit % 2] for bit in range(20)],
    "PFCOUNT": lambda *_: [["PFCOUNT", "day:0"]],
    "PFMERGE": lambda *_: [["PFMERGE", "week", "day:0", "day:1"]],
}


@dataclass(frozen=True)
class Layout:
    is_spread: bool
    workers: int
    nodes: int = 3

    def __str__(self):
        if self.nodes > 3:
            return f"grown to {self.nodes}"
        return f"{'spread' if self.is_spread else 'packed'}, {self.workers} worker{'s' if self.workers > 1 else ''}"


@dataclass(frozen=True)
class Load:
    workload: str
    # How many clients send at once.
    clients: int
    rounds: int
    # Whether the clients of a packed mesh use the node that has no replica.
    is_forwarded: bool = False

    def __str__(self):
        clients = f"x{self.clients}" if self.clients > 1 else "lone"
        return f"{self.workload} {clients}{' forwarded' if self.is_forwarded else ''}"


def lone(workload):
    """One command at a time, which is what each command pays on cores that are not saturated."""
    return Load(workload, clients=1, rounds=28)


def saturated(workload, rounds=10, is_forwarded=False):
    return Load(workload, clients=50, rounds=rounds, is_forwarded=is_forwarded)


def large(workload):
    return Load(workload, clients=2, rounds=3)


LIMITS = {
    Layout(is_spread=False, workers=1): {
        lone("MULTI"): 1.35,
        saturated("SET"): 0.8,
        saturated("GET"): 1.0,
        lone("SET"): 1.35,
        saturated("SET", is_forwarded=True): 1.2,
        saturated("job", rounds=4): 0.75,
        lone("DBSIZE"): 1.8,
        lone("INFO"): 1.8,
        lone("SCAN"): 1.4,
        saturated("BRPOP", rounds=4): 1.2,
        saturated("GET-SET", rounds=4): 0.8,
        saturated("PFCOUNT", rounds=4): 2.4,
        lone("PFMERGE"): 1.55,
        large("STORE-DEL"): 1.0,
        large("COPY"): 0.6,
        large("ZUNIONSTORE"): 1.25,
        lone("SETBIT-20"): 1.3,
    },
    Layout(is_spread=False, workers=7): {
        lone("GET"): 1.2,
        lone("SET"): 1.35,
        saturated("GET"): 1.0,
        saturated("SET"): 0.8,
    },
    Layout(is_spread=True, workers=1): {
        saturated("SET"): 1.0,
        saturated("MSET", rounds=4): 2.15,
        saturated("script", rounds=4): 3.0,
        saturated("DEL-missing", rounds=4): 4.0,
    },
    Layout(is_spread=True, workers=4): {
        saturated("SET"): 1.1,
        saturated("MSET", rounds=4): 2.2,
    },
    Layout(is_spread=True, workers=1, nodes=6): {
        saturated("SET"): 1.2,
        saturated("GET"): 1.6,
        saturated("MSET", rounds=4): 2.6,
        lone("DBSIZE"): 16.0,
        lone("INFO"): 3.6,
        # The cost of these depends on which nodes have their keys.
        lone("SCAN"): 4.6,
        saturated("BRPOP", rounds=4): 4.8,
        saturated("BRPOP-one", rounds=4): 1.9,
    },
}
