// Uses the web console of a four-node mesh as an operator would. It prints "kill NODE" when the test is to kill a node.
// If KEYVAL_SCREENSHOTS is the absolute path of a folder, it saves pictures of the pages there.

const assert = require("node:assert/strict");
const path = require("node:path");
const { chromium } = require("playwright-core");
const { readIncident } = require("./incidents.js");

const MARKUP = "<img src=x onerror=alert(1)>";
const FLAGS = [
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
  "--disable-quic",
  "--no-first-run",
];

const LOOKS = {
  light: ["light", { width: 1280, height: 720 }],
  dark: ["dark", { width: 1280, height: 720 }],
  phone: ["light", { width: 390, height: 844 }],
};

const [, , url] = process.argv;

const see = (scope, text) => scope.getByText(text).first().waitFor();
const press = (scope, name) => scope.getByRole("button", { name }).first().press("Enter");
const open = (page, name) => page.getByRole("link", { name, exact: true }).press("Enter");
const details = (page) => page.getByRole("complementary", { name: "Details" });
const region = (page, name) => page.getByRole("region", { name, exact: true });
const legend = (page, text) =>
  page.getByRole("list", { name: "Legend" }).getByRole("listitem").filter({ hasText: text });

/** Collects script errors, policy violations, alerts, missing files and requests to other servers. */
function watchForProblems(page) {
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.stack));
  page.on("dialog", (dialog) => problems.push(`a dialog opened: ${dialog.message()}`));
  page.on("request", (request) => request.url().startsWith(url) || problems.push(`requested ${request.url()}`));
  page.on("console", (message) => {
    // The browser logs the requests that fail while a node is down: API calls, and its own reloading of the icon.
    const source = message.location().url;
    const isExpected =
      source.startsWith(`${url}api/`) || (source === `${url}ui/icon.svg` && /net::/.test(message.text()));
    if (message.type() === "error" && !isExpected) problems.push(`${source}: ${message.text()}`);
  });
  return problems;
}

/** Checks that the page fits a phone, and saves it in each look if screenshots are wanted. */
async function inspect(page, name) {
  const folder = process.env.KEYVAL_SCREENSHOTS;
  const usual = page.viewportSize();
  for (const [look, [colorScheme, size]] of Object.entries(LOOKS)) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(size);
    const width = await page.evaluate(() => document.documentElement.scrollWidth);
    assert.ok(width <= size.width, `${name} is ${width} pixels wide in the ${look} look`);
    if (!folder) continue;
    const fullPage = (await page.getByRole("dialog").count()) === 0;
    await page.screenshot({ path: path.join(folder, `${name}-${look}.png`), fullPage, caret: "initial" });
  }
  await page.setViewportSize(usual);
}

/** Runs `use` while `change` edits the replies of an API path. */
async function withReplies(page, apiPath, change, use) {
  await page.route(`**/api/${apiPath}*`, async (route) => {
    const json = await (await route.fetch()).json();
    change(json);
    await route.fulfill({ json });
  });
  await use();
  await page.unrouteAll({ behavior: "wait" });
}

async function seeNodePage(page) {
  await open(page, "node-4");
  await see(region(page, "Node"), "node-4");
  await see(region(page, "Compression"), /^(auto|off)$/);
  await see(region(page, "Disk"), /\d [KMGT]iB/);
  await see(region(page, "Archive"), /^(behind|through|This node has no archive\.)$/);
  await see(region(page, "Clients"), /^\d+ of [\d,]+$/);
  await see(region(page, "Memory"), /^peak [\d.]+ MiB$/);
  assert.equal(await page.getByRole("button", { name: /^Drop/ }).count(), 0);
  await open(page, "All nodes");
  await open(page, "node-1");
  await region(page, "Commands").getByRole("cell", { name: "hset", exact: true }).waitFor();
  await inspect(page, "node");
  await open(page, "All nodes");
}

async function seeFailureAndRepair(page) {
  await see(page, "The mesh is healthy: 4 nodes are up");
  await page
    .getByRole("region", { name: "Memory" })
    .getByText(/\d K?i?B/)
    .last()
    .waitFor();
  await open(page, "Ranges");
  await legend(page, /node-4[1-9]/).waitFor();
  await open(page, "Overview");
  console.log("kill node-4");
  await see(page, "node-4 does not answer, but every range is served");
  await see(page.getByRole("row", { name: /node-4/ }), "suspect");

  await open(page, "Ranges");
  await legend(page, /node-40$/).waitFor();
  await press(page, "Health");
  await legend(page, /Healthy33$/).waitFor();
  await page.getByRole("listbox", { name: "Ranges" }).press("End");
  await see(details(page), /^Now: range 31/);
}

async function readExplanation(page) {
  await readIncident(page, inspect);
  await press(page, /^All$/);
  await press(page, /Node (suspect|lost).*node-4/);
  await see(details(page), "What led to it");
  await see(details(page), /^suspect, not the commander/);
  await press(page, /Replicas changed/);
  await see(details(page), /^last change: \w/);
}

async function drainNode(page) {
  await open(page, "Overview");
  const dialog = page.getByRole("dialog");
  const confirm = dialog.getByRole("button", { name: "Drain" });
  const warn = (preview) => Object.assign(preview, { warning: MARKUP });
  await withReplies(page, "actions/preview", warn, async () => {
    await press(page, "Drain: node-3");
    await see(dialog.getByRole("alert"), MARKUP);
    assert.equal(await confirm.isDisabled(), true);
    await dialog.getByRole("checkbox").check();
    await confirm.click({ trial: true });
  });
  // The real preview has no warning, because two drones stay.
  await dialog.getByRole("checkbox").waitFor({ state: "detached" });
  await see(dialog, /\d+ ranges: \d+ copies are made/);
  await confirm.click();
  await see(page, /node-3 is draining/);
  await page.getByRole("row", { name: /node-3/ }).waitFor({ state: "detached" });
}

async function keepInputDuringUpdates(page) {
  const pattern = page.getByRole("searchbox");
  await pattern.pressSequentially("onerror");
  await pattern.press("Shift+ArrowLeft");
  for (let polls = 0; polls < 2; polls += 1) await page.waitForResponse("**/api/status?");
  const state = await pattern.evaluate((it) => [
    it === document.activeElement,
    it.value,
    it.selectionStart,
    it.selectionEnd,
  ]);
  assert.deepEqual(state, [true, "onerror", 6, 7]);
}

async function runQuery(page) {
  await open(page, "Search");
  await see(page, "Ready");
  await press(page, MARKUP);
  await see(page, "1 found");
  assert.equal(await page.locator("main img").count(), 0);
  await page.getByRole("searchbox").fill("absent");
  await page.keyboard.press("Enter");
  await see(page, "No document matches.");
  await page.getByRole("searchbox").fill("@nothing:{");
  await page.keyboard.press("Enter");
  await see(page, /Syntax error|Unknown field/);
}

async function browseKeys(page) {
  await open(page, "Keys");
  await press(page, /string large/);
  await press(details(page), "Next");
  await see(details(page), /xend$/);

  await keepInputDuringUpdates(page);
  await page.keyboard.press("Enter");
  await see(page, "1 of 2");
  await press(page, MARKUP);
  await details(page).getByRole("cell", { name: MARKUP, exact: true }).nth(1).waitFor();
  assert.equal(await details(page).getByRole("heading", { level: 2 }).textContent(), MARKUP);
  assert.equal(await page.locator("main img").count(), 0);

  await press(page, "Change TTL");
  await page.getByRole("spinbutton").fill("86000");
  await page.keyboard.press("Enter");
  await see(details(page), /^23 h \d+ min$/);
  await press(page, "Delete");
  await press(page.getByRole("dialog"), "Delete");
  await see(page, "The key is deleted.");
}

async function seeHotSpots(page) {
  await open(page, "Hot spots");
  await see(page, "No report from node-4");
  await page.getByRole("region", { name: "Large keys" }).getByRole("link", { name: "large" }).click();
  await see(details(page), "20,003 bytes");
}

async function seeHistoryOfDeadNode(page) {
  // A page that is opened after the failure shows the time before it.
  await open(page, "Overview");
  await page.reload();
  await see(region(page, "Memory"), "node-4");
  await page
    .getByRole("list", { name: "Incidents in this period" })
    .getByRole("link", { name: /node-4/ })
    .first()
    .waitFor();
  await region(page, "Throughput").locator(".incident-band.bad").first().waitFor({ state: "attached" });
  await inspect(page, "overview");

  await open(page, "node-4");
  await see(page, "There are no current figures");
  // The chart has a peak, but no last value.
  await region(page, "Memory")
    .getByRole("listitem")
    .filter({ hasText: /^Resident–peak [\d.]+ MiB$/ })
    .waitFor();
  assert.match(await region(page, "Memory").locator(".gap").getAttribute("d"), /H450V100H\d+z$/);
  await inspect(page, "dead-node");
}

async function choosePeriod(page) {
  const bar = region(page, "Period");
  for (const [window, step] of Object.entries({ "1 h": "10 s", "6 h": "1 min", "24 h": "3 min" })) {
    await press(bar, new RegExp(`^${window}$`));
    await see(bar, `One point is ${step}.`);
    await see(region(page, "Memory"), /^peak [\d.]+ MiB$/);
  }
  await region(page, "Memory").locator(".plot").click();
  await page.waitForURL(/window=1h&end=\d+/);
  await see(bar, "One point is 1 min.");
  assert.equal(await region(page, "Memory").getByText(/^peak/).count(), 0);
  await press(bar, "Now");
  await see(bar, "One point is 10 s.");
  await open(page, "All nodes");
  await bar.getByRole("button", { name: "1 h", pressed: true }).waitFor();
}

async function keepNamesAsText(page) {
  const rename = (history) => history.nodes.push({ id: "1", name: MARKUP, last_ms: 0, memory_used_bytes: [] });
  await withReplies(page, "history", rename, async () => {
    await see(region(page, "Memory"), MARKUP);
    await see(region(page, "Nodes"), MARKUP);
    assert.equal(await page.locator("main img").count(), 0);
  });
  await page.goto(`${url}#/node?id=${encodeURIComponent(MARKUP)}`);
  await see(page, "Cannot show this node");
  await open(page, "All nodes");
}

async function seeBackup(page) {
  const last = { node: "node-2", location: MARKUP, keys: 5, bytes: 2048, duration_ms: 3000, warnings: [] };
  const backup = { schedule: "1h", keep: 7, age_ms: 120_000, due_ms: Date.now(), last };
  const add = (status) => Object.assign(status, { backup });
  await withReplies(page, "status", add, async () => {
    for (const text of ["Up to date", /ago, by node-2/, MARKUP]) await see(region(page, "Backups"), text);
    last.keys = 0;
    await see(region(page, "Backups"), "Empty");
    backup.failure = { retry_ms: Date.now() };
    for (const text of ["Failed", "Next attempt"]) await see(region(page, "Backups"), text);
  });
}

async function dropDeadNode(page) {
  const dialog = page.getByRole("dialog");
  const confirm = dialog.getByRole("button", { name: "Drop" });
  const warn = (preview) => Object.assign(preview, { warning: MARKUP });
  await withReplies(page, "actions/preview", warn, async () => {
    await press(page, "Drop: node-4");
    await see(dialog.getByRole("alert"), MARKUP);
    assert.equal(await confirm.isDisabled(), true);
    await inspect(page, "drop");
    await dialog.getByRole("checkbox").check();
    await confirm.click({ trial: true });
  });
  // The real preview has no warning, because every range is served.
  await dialog.getByRole("checkbox").waitFor({ state: "detached" });
  await confirm.click();
  await see(page, "is off the roster");
  await page.getByRole("row", { name: /node-4/ }).waitFor({ state: "detached" });
  await region(page, "Nodes")
    .getByRole("link", { name: /node-4.*until/ })
    .click();
  await see(region(page, "Node"), "no longer in the mesh");
  await see(region(page, "Memory"), /^peak [\d.]+ MiB$/);
}

async function loseNode(page) {
  console.log("kill node-1");
  await see(page, "Lost contact with node-1");
  await page.getByRole("alert").getByRole("link", { name: "node-2" }).waitFor();
}

async function main() {
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: FLAGS });
  const page = await browser.newPage();
  page.setDefaultTimeout(90_000);
  const problems = watchForProblems(page);
  try {
    await page.goto(url);
    const steps = [seeNodePage, seeFailureAndRepair, readExplanation, drainNode, runQuery, browseKeys, seeHotSpots];
    steps.push(seeHistoryOfDeadNode, choosePeriod, keepNamesAsText, seeBackup, dropDeadNode, loseNode);
    for (const step of steps) {
      await step(page);
      assert.deepEqual(problems, [], step.name);
    }
  } catch (error) {
    console.error(await page.locator("body").innerText(), problems, error);
    process.exitCode = 1;
  }
  await browser.close();
}

main();
