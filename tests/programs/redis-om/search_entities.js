// redis-om for Node: entities in hashes and JSON, found by each type of field.

const assert = require("node:assert/strict");
const { createClient } = require("redis");
const { EntityId, Repository, Schema } = require("redis-om");

const url = process.env.REDIS_URL;

const fields = {
  name: { type: "string" },
  author: { type: "text", matcher: "dm:en" },
  summary: { type: "text", weight: 2, sortable: true },
  genres: { type: "string[]" },
  pages: { type: "number", sortable: true },
  published: { type: "date", sortable: true },
  lent: { type: "boolean" },
  shelf: { type: "point" },
};

const books = [
  {
    name: "Deep-Sea Tales",
    author: "Jon Smith",
    summary: "Sailors chasing a white whale",
    genres: ["sea", "adventure"],
    pages: 600,
    published: new Date("1990-01-01"),
    lent: true,
    shelf: { longitude: 10.7, latitude: 59.9 },
  },
  {
    name: "Small Gardens",
    author: "Mary Philips",
    summary: "White flowers and a whale of a time",
    genres: ["home"],
    pages: 120,
    published: new Date("2015-06-01"),
    lent: false,
    shelf: { longitude: 5.3, latitude: 60.4 },
  },
];

async function check(client, dataStructure) {
  const repository = new Repository(new Schema(`book${dataStructure}`, fields, { dataStructure }), client);
  await repository.createIndex();
  const sea = await repository.save(books[0]);
  const garden = await repository.save(books[1]);
  const where = (field) => repository.search().where(field);
  const finds = async (search, expected) => assert.deepEqual(await search.sortAscending("pages").all(), expected);

  await finds(repository.search(), [garden, sea]);
  await finds(where("name").equals("Deep-Sea Tales"), [sea]);
  await finds(where("name").does.not.equal("Deep-Sea Tales").and("pages").is.between(100, 200), [garden]);
  await finds(where("genres").containsOneOf("home", "poetry").or("lent").is.true(), [garden, sea]);
  await finds(where("summary").matches("chase"), [sea]);
  await finds(where("summary").matches("flow*"), [garden]);
  await finds(where("summary").matchesExactly("white whale"), [sea]);
  await finds(where("summary").matches("sailers", { fuzzyMatching: true }), [sea]);
  await finds(where("author").matches("John"), [sea]);
  await finds(where("published").after("2000-01-01"), [garden]);
  await finds(
    where("shelf").inRadius((circle) => circle.origin(5, 60).radius(50).miles),
    [garden],
  );
  assert.equal(await repository.search().return.maxId("pages"), sea[EntityId]);

  await repository.remove(sea[EntityId]);
  assert.equal(await repository.search().count(), 1);
  await repository.dropIndex();
}

async function main() {
  const client = await createClient({ url }).connect();
  await check(client, "HASH");
  await check(client, "JSON");
  await client.quit();
}

main();
