// Runs an example as its users would: `node demo.mjs EXAMPLE [SIZE]`.

import console from "node:console";
import process from "node:process";
import { setTimeout } from "node:timers/promises";

import { changeCart } from "./cart.mjs";
import { load, store } from "./documents.mjs";
import { batch, chat, crawl, review, subscription } from "./worker.mjs";

const DEVICES = ["phone", "tablet", "laptop", "watch"];

const examples = {
  async chat(turns = 200) {
    const handle = await chat.submit("ada", 0, []);
    console.log(`status page: http://127.0.0.1:8000/${handle.id}`);
    for (let number = 0; number < turns; number++) await handle.send("questions", `Question ${number}: is 1 < 2? `.padEnd(2000, "."));
    await handle.send("questions", null);
    console.log(`answered ${await handle.result()} questions`);
  },

  async cart(itemsPerDevice = 25) {
    const shop = async (device) => {
      for (let number = 0; number < itemsPerDevice; number++)
        await changeCart("ada", { action: "add", item: `${device}-${number}` });
    };
    await Promise.all(DEVICES.map(shop));
    const handle = await changeCart("ada", { action: "checkout" });
    const items = await handle.result();
    console.log(`checked out ${items.length} items`);
  },

  async subscription(periods = 15) {
    const handle = await subscription.submit("ada", "200ms", 0);
    while ((await handle.get("paid")) < periods) await setTimeout(100);
    await handle.signal("cancel");
    console.log(`canceled after ${await handle.result()} periods`);
  },

  async batch(count = 5000) {
    const handle = await batch.submit("photos", count, 100);
    console.log(`converted ${await handle.result()} items`);
  },

  async window(count = 500) {
    const handle = await crawl.submit("wiki", 0, count);
    console.log(`fetched ${await handle.result()} pages`);
  },

  async documents(kib = 4096) {
    const handle = await review.submit(await store("account 1234567 ".repeat(64 * kib)));
    const [redacted, words] = await handle.result();
    console.log(`redacted ${(await load(redacted)).length} bytes with ${words} words`);
  },
};

const [name, ...sizes] = process.argv.slice(2);
if (!Object.hasOwn(examples, name) || sizes.length > 1) {
  console.error(`usage: demo.mjs ${Object.keys(examples).join("|")} [SIZE]`);
  process.exit(1);
}
await examples[name](...sizes.map(Number));
