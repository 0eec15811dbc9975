// rate-limiter-flexible: of twenty concurrent requests, exactly five pass.

const assert = require("node:assert/strict");
const Redis = require("ioredis");
const { RateLimiterRedis, RateLimiterRes } = require("rate-limiter-flexible");

const url = process.env.REDIS_URL;

async function main() {
  // snippet: rate-limiter-flexible
  const storeClient = new Redis(url);
  const limiter = new RateLimiterRedis({ storeClient, points: 5, duration: 3600 });
  // end of snippet
  const results = await Promise.allSettled(Array.from({ length: 20 }, () => limiter.consume("alice")));
  assert.equal(results.filter((result) => result.status === "fulfilled").length, 5);
  assert.equal(results.filter((result) => result.reason instanceof RateLimiterRes).length, 15);
  assert.equal((await limiter.get("alice")).consumedPoints, 20);
  assert.equal((await limiter.consume("bob")).remainingPoints, 4);
  await storeClient.quit();
}

main();
