// Keeps the page open until the standard input ends, for measurements of what an open page costs a node.
import { open } from "./browser.mjs";

const browser = await open();
await browser.page(browser.at(""));
console.log("open");
process.stdin.on("end", () => browser.close()).resume();
