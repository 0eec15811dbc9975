// Scripts and transactions with ioredis, on the servers in REDIS_URLS. The first argument names the check.

const assert = require("node:assert/strict");
const { createHash } = require("node:crypto");
const { once } = require("node:events");
const Redis = require("ioredis");

const urls = process.env.REDIS_URLS.split(" ");

const times = (count, make) => Array.from({ length: count }, (_, number) => make(number));
const sha1 = (text) => createHash("sha1").update(text).digest("hex");

// Connects clients to the servers in turn, a few at a time so that no listen queue overflows.
async function connect(count, options = {}) {
  const clients = [];
  while (clients.length < count) {
    const batch = times(Math.min(50, count - clients.length), (number) => {
      return new Redis(urls[(clients.length + number) % urls.length], { lazyConnect: true, ...options });
    });
    await Promise.all(batch.map((client) => client.connect()));
    clients.push(...batch);
  }
  return clients;
}

// The usual limiter: the time is also the member, so requests with the same time count as one.
const LIMITER = `
  local time = redis.call('TIME')
  local now = time[1] .. string.format('%06d', time[2])
  redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, now - ARGV[1] * 1000000)
  if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[2]) then return 0 end
  redis.call('ZADD', KEYS[1], now, now)
  return 1`;

async function limiter() {
  const clients = await connect(200);
  for (const client of clients) client.defineCommand("admit", { numberOfKeys: 1, lua: LIMITER });
  for (const key of times(5, (number) => `window:${number}`)) {
    const replies = await Promise.all(clients.flatMap((client) => times(10, () => client.admit(key, 600, 100))));
    assert.equal(replies.filter((reply) => reply === 1).length, 100, key);
  }
}

async function burst() {
  const script = "return 'known'";
  for (const client of await connect(urls.length, { commandTimeout: 5000 })) {
    await client.script("LOAD", script);
    const replies = await Promise.all(times(5000, () => client.script("LOAD", script)));
    assert.deepEqual(new Set(replies), new Set([sha1(script)]));
  }
}

async function transaction() {
  const clients = await connect(urls.length);
  for (const [number, client] of clients.entries()) {
    const script = `return redis.call('INCRBY', KEYS[1], ${number + 1})`;
    const [key, hz] = [`counter:${number}`, String(20 + number)];
    const queued = client.multi().script("LOAD", script).evalsha(sha1(script), 1, key);
    const results = await queued.config("SET", "hz", hz).get(key).exec();
    const expected = [sha1(script), number + 1, "OK", String(number + 1)];
    assert.deepEqual(
      results,
      expected.map((reply) => [null, reply]),
    );
    const other = clients[(number + 1) % clients.length];
    assert.deepEqual(Object.values(await other.config("GET", "hz")).at(-1), hz);
    assert.equal(await other.evalsha(sha1(script), 1, key), 2 * (number + 1));
  }
}

// A thousand clients load and run scripts until the input ends. Prints the number of finished rounds whenever all have finished another.
// A client of the server in DOOMED_URL stops when it loses its connection. Any other error fails the run.
async function crowd() {
  const clients = await connect(1000, { retryStrategy: null });
  const rounds = clients.map(() => 0);
  let [isStopped, reported] = [false, 0];
  once(process.stdin.resume(), "end").then(() => {
    isStopped = true;
  });

  async function work(client, number) {
    const key = `counter:${number}`;
    for (let round = 1; !isStopped; round++) {
      // Ten clients share each script, and each round brings new ones, so that loads are in flight at any time.
      const script = `return redis.call('INCR', KEYS[1]) -- ${number % 100} ${round}`;
      assert.equal(await client.script("LOAD", script), sha1(script));
      assert.equal(await client.evalsha(sha1(script), 1, key), round);
      rounds[number] = round;
      if (Math.min(...rounds) > reported) console.log(String(++reported));
    }
  }

  async function run(client, number) {
    if (urls[number % urls.length] !== process.env.DOOMED_URL) return work(client, number);
    client.on("error", () => {});
    await work(client, number).catch((error) => {
      if (error instanceof assert.AssertionError || error.name === "ReplyError") throw error;
    });
    rounds[number] = Number.POSITIVE_INFINITY;
  }

  await Promise.all(clients.map(run));
}

({ limiter, burst, transaction, crowd })[process.argv[2]]().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
