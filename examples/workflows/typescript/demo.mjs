// Runs an example as its users would: `node demo.mjs EXAMPLE [SIZE]`.

import console from "node:console";
import process from "node:process";
import { setTimeout } from "node:timers/promises";

import { batch, cart, chat, subscription } from "./worker.mjs";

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
    const handle = await cart.submit("ada", 0, []);
    const shop = async (device) => {
      for (let number = 0; number < itemsPerDevice; number++) await handle.send("changes", { action: "add", item: `${device}-${number}` });
    };
    await Promise.all(DEVICES.map(shop));
    let items;
    while ((items = (await handle.get("cart")).items).length < DEVICES.length * itemsPerDevice) await setTimeout(100);
    await handle.send("changes", { action: "checkout" });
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
};

const [name, ...sizes] = process.argv.slice(2);
if (!Object.hasOwn(examples, name) || sizes.length > 1) {
  console.error(`usage: demo.mjs ${Object.keys(examples).join("|")} [SIZE]`);
  process.exit(1);
}
await examples[name](...sizes.map(Number));
