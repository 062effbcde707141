// The app with all examples.

export { batch } from "./batch.mjs";
export { cart } from "./cart.mjs";
export { chat } from "./chat.mjs";
export { review } from "./documents.mjs";
export { app } from "./services.mjs";
export { subscription } from "./subscription.mjs";
export { crawl } from "./window.mjs";
