// A batch that has more items than a workflow has steps, so each chunk is a child workflow.

import { app, call } from "./services.mjs";

const convert = app.task("convert", { retries: 3 }, (name, item) => call("convert", [name, item]));

const announce = app.task("announce", { retries: 3 }, (name, count) => call("announcement", [name], count));

const chunk = app.workflow("chunk", async (flow, name, start, stop) => {
  const steps = [];
  for (let item = start; item < stop; item++) steps.push(flow.start(`item-${item}`, convert.step(name, item)));
  return (await flow.all(steps)).length;
});

/** Converts the items from 0 to `count`. After a failure, `taskd task retry` resumes the batch. */
export const batch = app.workflow("batch", async (flow, name, count, chunkSize) => {
  const children = [];
  for (let start = 0; start < count; start += chunkSize)
    children.push(flow.start(`chunk-${start}`, chunk.step(name, start, Math.min(start + chunkSize, count))));
  let converted = 0;
  for (const child of children) {
    converted += await child.result();
    flow.publish("converted", converted);
  }
  await flow.run("announce", announce.step(name, converted));
  return converted;
});
