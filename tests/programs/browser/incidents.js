// A step of console.js: reads the incident of node-4, which was killed and whose copies were rebuilt.

const assert = require("node:assert/strict");

async function readIncident(page, inspect) {
  await page.getByRole("link", { name: "Events", exact: true }).press("Enter");
  const list = page.getByRole("group", { name: "Incidents" });
  const row = list.getByRole("button", { name: /node-4 exited.*Mitigated/ });
  await row.waitFor();
  assert.equal(await list.getByRole("button", { name: /node-4 (exited|failed|went)/ }).count(), 1);
  assert.equal(await list.getByRole("button", { name: /Replicas changed/ }).count(), 0);

  await row.press("Enter");
  const summary = list.getByRole("group", { name: "node-4 exited" });
  const facts = [/process has probably exited/, /short of copies for \d/, /rebuilt on other nodes/, "No data was lost"];
  for (const text of facts) await summary.getByText(text).waitFor();
  await inspect(page, "incident");

  await list.getByRole("button", { name: /Node suspect.*node-4/ }).press("Enter");
  await page.getByRole("complementary", { name: "Details" }).getByText("What followed").waitFor();
  await page.reload();
  await summary.waitFor();
  await row.press("Enter");
  await summary.waitFor({ state: "detached" });
}

module.exports = { readIncident };
