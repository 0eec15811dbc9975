// node-redis's JSON client: the calls that its documentation shows, in both protocols.

const assert = require("node:assert/strict");
const { createClient } = require("redis");

const url = process.env.REDIS_URL;

async function check(RESP) {
  const client = await createClient({ url, RESP }).connect();
  const { json } = client;
  const pets = [
    { name: "Fluffy", species: "dog", age: 5, isMammal: true },
    { name: "Goldie", species: "fish", age: 2, isMammal: false },
  ];
  assert.equal(await json.set("owner", "$", { name: "Roberta", pets }), "OK");
  assert.equal(await json.set("owner", "$", {}, { NX: true }), null);
  assert.deepEqual(await json.get("owner"), { name: "Roberta", pets });
  assert.deepEqual(await json.get("owner", { path: ["$.pets[1].name", "$.pets[1].age"] }), {
    "$.pets[1].name": ["Goldie"],
    "$.pets[1].age": [2],
  });
  assert.deepEqual(await json.get("owner", { path: "$.pets[?(@.isMammal == true)].name" }), ["Fluffy"]);
  assert.deepEqual(await json.type("owner", { path: "$.pets[0].*" }), ["string", "string", "integer", "boolean"]);
  assert.deepEqual(await json.numIncrBy("owner", "$..age", 1), [6, 3]);
  assert.deepEqual(await json.numMultBy("owner", "$.pets[1].age", 0.5), [1.5]);
  assert.deepEqual(await json.toggle("owner", "$.pets[1].isMammal"), [1]);
  assert.deepEqual(await json.strAppend("owner", " M.", { path: "$.name" }), [10]);
  assert.deepEqual(await json.strLen("owner", { path: "$..name" }), [10, 6, 6]);

  assert.deepEqual(await json.arrAppend("owner", "$.pets", { name: "Robin" }), [3]);
  assert.deepEqual(await json.arrInsert("owner", "$.pets", 0, "none"), [4]);
  assert.deepEqual(await json.arrIndex("owner", "$.pets", { name: "Robin" }), [3]);
  assert.deepEqual(await json.arrPop("owner", { path: "$.pets" }), [{ name: "Robin" }]);
  assert.deepEqual(await json.arrTrim("owner", "$.pets", 1, 1), [1]);
  assert.equal(await json.arrLen("owner", { path: ".pets" }), 1);

  assert.equal(await json.merge("owner", "$", { name: null, city: "Leeds" }), "OK");
  assert.deepEqual(await json.objKeys("owner"), ["pets", "city"]);
  const values = [
    { key: "owner", path: "$.city", value: "York" },
    { key: "vet", path: "$", value: { city: "Hull" } },
  ];
  assert.equal(await json.mSet(values), "OK");
  assert.deepEqual(await json.mGet(["owner", "vet", "missing"], "$.city"), [["York"], ["Hull"], null]);
  assert.equal(await json.clear("owner", { path: "$.pets" }), 1);
  assert.equal(await json.del("owner", { path: "$.city" }), 1);
  assert.deepEqual(await client.multi().json.objLen("owner").json.get("owner").exec(), [1, { pets: [] }]);
  assert.equal(await json.forget("owner"), 1);
  await client.close();
}

async function main() {
  await check(2);
  await check(3);
}

main();
