// Looks in the console for a large prefix, a loud client and the commands behind a slow script.
// If KEYVAL_SCREENSHOTS is the absolute path of a folder, it saves a picture of the page there.

const assert = require("node:assert/strict");
const path = require("node:path");
const { chromium } = require("playwright-core");

const FLAGS = ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"];

const [, , url] = process.argv;

const region = (page, name) => page.getByRole("region", { name, exact: true });

async function inspect(page) {
  await page.goto(`${url}#/hotspots`);
  const prefixes = region(page, "Memory by prefix");
  await prefixes.getByText("<img-src=x-onerror=alert()>").waitFor();
  assert.match(await prefixes.getByRole("row").nth(1).innerText(), /^session:\*.*3,000\s+7\d/s);
  await region(page, "Load by client").getByText("<b>crawler</b>").waitFor();
  await region(page, "Load by command").getByText("ping").waitFor();
  await region(page, "Slow commands")
    .getByRole("row", { name: /INCR.*and \d+ more.*Waited behind reports ?: EVAL/ })
    .first()
    .waitFor();
  const folder = process.env.KEYVAL_SCREENSHOTS;
  if (folder) await page.screenshot({ path: path.join(folder, "usage.png"), fullPage: true });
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
