// connect-redis: an Express application counts the visits of each session.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { RedisStore } = require("connect-redis");
const express = require("express");
const session = require("express-session");
const { createClient } = require("redis");

const url = process.env.REDIS_URL;
const secret = "only for this test";

async function main() {
  const app = express();
  // snippet: connect-redis
  const client = await createClient({ url }).connect();
  const store = new RedisStore({ client });
  app.use(session({ store, secret, resave: false, saveUninitialized: false }));
  // end of snippet
  app.get("/", (request, response) => {
    request.session.visits = (request.session.visits ?? 0) + 1;
    response.json(request.session.visits);
  });
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");

  async function visit(cookie = "") {
    const response = await fetch(`http://127.0.0.1:${server.address().port}/`, { headers: { cookie } });
    return { visits: await response.json(), cookie: response.headers.get("set-cookie")?.split(";")[0] };
  }
  const first = await visit();
  assert.equal((await visit(first.cookie)).visits, 2);
  assert.equal((await visit()).visits, 1);
  assert.deepEqual((await store.all()).map((stored) => stored.visits).sort(), [1, 2]);
  await store.clear();
  assert.equal((await visit(first.cookie)).visits, 1);
  server.close();
  await client.close();
}

main();
