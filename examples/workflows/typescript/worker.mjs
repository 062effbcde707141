// The app with all four examples.

export { batch } from "./batch.mjs";
export { cart } from "./cart.mjs";
export { chat } from "./chat.mjs";
export { app } from "./services.mjs";
export { subscription } from "./subscription.mjs";
