// socket.io's Redis adapter: one server reaches a client of another server.
// The second server connects to SECOND_REDIS_URL if that is set.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { createAdapter } = require("@socket.io/redis-adapter");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io: connect } = require("socket.io-client");

async function startServer(url) {
  const httpServer = createServer().listen(0, "127.0.0.1");
  await once(httpServer, "listening");
  // snippet: socket.io
  const publisher = await createClient({ url }).connect();
  const subscriber = await publisher.duplicate().connect();
  const io = new Server(httpServer, { adapter: createAdapter(publisher, subscriber) });
  // end of snippet
  return io;
}

async function main() {
  const first = await startServer(process.env.REDIS_URL);
  const second = await startServer(process.env.SECOND_REDIS_URL ?? process.env.REDIS_URL);
  // The adapter subscribes in the background. The test that runs this program has the deadline.
  while ((await first.sockets.adapter.serverCount()) < 2) await sleep(10);

  second.on("connection", (socket) => socket.join("room"));
  const client = connect(`http://127.0.0.1:${second.httpServer.address().port}`);
  await once(client, "connect");

  const received = once(client, "news");
  first.to("room").emit("news", "hello");
  assert.deepEqual(await received, ["hello"]);
  const sockets = await first.in("room").fetchSockets();
  assert.deepEqual(
    sockets.map((socket) => socket.id),
    [client.id],
  );
  process.exit(0);
}

main();
