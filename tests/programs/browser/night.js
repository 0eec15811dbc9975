// Opens the console after a night of slow scripts, errors, a pause, full memory and a flush.
// If KEYVAL_SCREENSHOTS is the absolute path of a folder, it saves pictures of the pages there.

const assert = require("node:assert/strict");
const path = require("node:path");
const { chromium } = require("playwright-core");

const FLAGS = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"];

const CAUSES = [
  /Commands were slow.*EVAL.*report:daily.*reports/,
  /A burst of WRONGTYPE errors.*LPUSH.*buggy/,
  /Clients were paused by CLIENT PAUSE.*maintenance/,
  /Memory was full.*RPUSH.*backlog.*importer/,
];

const [, , url] = process.argv;

async function save(page, name) {
  const folder = process.env.KEYVAL_SCREENSHOTS;
  if (folder) await page.screenshot({ path: path.join(folder, `${name}.png`) });
}

async function inspect(page) {
  await page.goto(url);
  const recent = page.getByRole("region", { name: "Recent incidents" });
  for (const name of CAUSES) await recent.getByRole("link", { name }).first().waitFor();
  await page.getByText(/Keys were flushed.*keyval restore --flushed.*for another \d/).waitFor();
  await save(page, "night");
  await page.route("**/api/incidents*", async (route) => {
    const json = await (await route.fetch()).json();
    for (const incident of json.incidents) incident.state = "open";
    await route.fulfill({ json });
  });
  await page.getByText("Every range is served, but an incident is open").waitFor();
  await page.unrouteAll({ behavior: "ignoreErrors" });

  await page.goto(`${url}#/hotspots?order=duration_us`);
  await page.getByText("execution").first().waitFor();
  await save(page, "slowest");

  await page.goto(`${url}#/groups`);
  await page.getByText("a-group-with-a-long-name").first().waitFor();
  await save(page, "groups");
  const overflows = await page
    .locator("div.table")
    .evaluateAll((all) => all.map((it) => it.scrollWidth - it.clientWidth));
  assert.equal(Math.max(...overflows), 0);
}

async function main() {
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: FLAGS });
  const page = await browser.newPage({ viewport: { width: 1366, height: 768 } });
  page.setDefaultTimeout(90_000);
  try {
    await inspect(page);
  } catch (error) {
    console.error(await page.locator("body").innerText(), error);
    process.exitCode = 1;
  }
  await browser.close();
}

main();
