// A crawler that fetches any number of pages through a sliding window.

import { app, call } from "./services.mjs";

const WIDTH = 4;
const PAGES_PER_RESTART = 25;

const fetchPage = app.task("fetch_page", { retries: 3 }, (site, page) => call("fetch", [site, page]));

/** Fetches the pages from `start` to `count`, at most `WIDTH` at a time. Returns `count`. */
export const crawl = app.workflow("crawl", async (flow, site, start, count) => {
  const stop = Math.min(start + PAGES_PER_RESTART, count);
  let running = [];
  for (let page = start; page < stop; page++) {
    if (running.length === WIDTH) {
      const finished = await flow.first(running);
      running = running.filter((step) => step !== finished);
      // `first` also returns a step that has failed.
      await finished.result();
    }
    running.push(flow.start(`page-${page}`, fetchPage.step(site, page)));
  }
  // A restart or a return would cancel the steps that have lost a race.
  await flow.all(running);
  return stop < count ? flow.restart(site, stop, count) : count;
});
