// Writes the screenshots of the README and the guide, from the scene `busy`: `node screenshots.mjs`.
import { fileURLToPath } from "node:url";

import { open } from "./browser.mjs";

const browser = await open();
try {
  const run = browser.mock.cluster("busy").tasks.find(({ spec }) => spec.name === "warehouse");
  for (const [name, hash, colorScheme, ready] of [
    ["page", "", "light", [".throughput", "[data-do=approve]", ".problems :text('is locked')"]],
    ["page-run", `#task?id=${run.id}`, "dark", ["#output :text('checking')"]],
  ]) {
    const viewport = { width: 1400, height: 1060 };
    const page = await browser.page(browser.at("busy") + hash, { colorScheme, viewport });
    for (const selector of ready) await page.locator(selector).waitFor();
    await page.screenshot({ path: fileURLToPath(new URL(`../../docs/${name}.png`, import.meta.url)) });
  }
} finally {
  await browser.close();
}
