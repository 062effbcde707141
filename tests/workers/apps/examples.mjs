// Gives `client.mjs` the workflows of `examples/workflows`.

import { app, batch, cart, chat, subscription } from "./worker.mjs";

export function define() {
  return { app, tasks: { batch, cart, chat, subscription } };
}
