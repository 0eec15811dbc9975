// Uses the web console of a four-node mesh as an operator would. It prints "kill NODE" when the test is to kill a node.

const assert = require("node:assert/strict");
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

const [, , url] = process.argv;

const see = (scope, text) => scope.getByText(text).first().waitFor();
const press = (scope, name) => scope.getByRole("button", { name }).first().press("Enter");
const open = (page, name) => page.getByRole("link", { name, exact: true }).press("Enter");
const details = (page) => page.getByRole("complementary", { name: "Details" });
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
  await readIncident(page);
  await press(page, /^All$/);
  await press(page, /Node (suspect|lost).*node-4/);
  await see(details(page), "What led to it");
  await see(details(page), /^suspect, not the commander/);
  await press(page, /Replicas changed/);
  await see(details(page), /^last change: \w/);
}

async function drainNode(page) {
  await open(page, "Overview");
  await press(page, "Drain: node-3");
  const dialog = page.getByRole("dialog");
  await see(dialog, /\d+ ranges: \d+ copies are made/);
  await dialog.getByRole("button", { name: "Drain" }).click();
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
    for (const step of [seeFailureAndRepair, readExplanation, drainNode, browseKeys, seeHotSpots, loseNode]) {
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
