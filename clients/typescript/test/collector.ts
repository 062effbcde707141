// The app of history-cache.test.ts.

import { App } from "taskd-worker";

export const app = new App("collector");

/** Publishes the signals `0`, `1` and so on that it has received, and its process. It modifies each value. */
app.workflow("collect", async (flow) => {
  const lists: unknown[] = [];
  flow.publish("pid", process.pid);
  for (let n = 0; ; n++) {
    flow.publish("lists", lists);
    const list = await flow.signal<string[]>(`${n}`);
    list.push("read");
    lists.push(list);
  }
});
