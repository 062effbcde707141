// The Workers view: the backlog of each kind, the failures, the connected workers and the outboxes.
import { get, now, part, post } from "./api.js";
import { reads } from "./cluster.js";
import { failures, readFailures } from "./failures.js";
import { count, span } from "./format.js";
import { attempt, orders, tell } from "./orders.js";
import { head, loading, named, nothing as empty, order, some, toTasks } from "./parts.js";
import { slots } from "./places.js";
import { state } from "./states.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

const LAG_HIGH = 60_000;

reads("workers", async () => {
  s.workers = await get("workers");
  await readFailures();
});

/** @type {(verb: "pause" | "resume") => (kind: string) => Promise<void>} */
const onKind = (verb) => (kind) => attempt(async () => {
  await post(`kinds/${part(kind)}/${verb}`);
  tell(`Kind ${kind} ${verb}d`);
});

orders.pauseKind = onKind("pause");
orders.resumeKind = onKind("resume");

/** @type {() => Html} */
export function workers() {
  if (!s.workers) return loading("The workers");
  const { kinds, total, oldest_result_ms } = s.workers;
  return html`<h1 class="unseen">Workers</h1>
    ${kinds.length > 0 ? backlog(kinds) : nothing}
    ${failures()}
    ${total > 0 ? sessions(s.workers) : empty("No workers are connected.", "Workers run the functions of an application as tasks. Their tasks wait until one connects.")}
    ${outboxes(s.workers)}
    ${typeof oldest_result_ms === "number" ? html`<section><p class="dim">The oldest retained result is ${span(oldest_result_ms)} old.</p></section>` : nothing}`;
}

/** @type {(kind: KindView) => boolean} */
const isStranded = ({ workers, queued }) => workers === 0 && queued > 0;

/** @type {(kind: KindView) => boolean} */
const needsAttention = (kind) => isStranded(kind) || Boolean(kind.paused || kind.failed_per_minute);

/** @type {(value: number | null | undefined, format: (value: number) => string) => string} */
const optional = (value, format) => (typeof value === "number" ? format(value) : "–");

/** @type {(kind: KindView) => Html} */
const pause = ({ paused }) => paused
  ? html`<div>${state("paused")} <span class="dim">${named([paused.by && `by ${paused.by}`, paused.reason].filter(Boolean).join(": "))}</span></div>`
  : nothing;

/** @type {(kinds: KindView[]) => Html} */
function backlog(kinds) {
  const [shown, more] = some("kinds", kinds, needsAttention);
  return html`<section>
    <h2>Backlog</h2>
    <table class="kinds">
      ${head(["Kind"], ["Workers", "number"], ["Slots", "wide number"], ["Running", "wide number"], ["Queued", "number"], ["Deferred", "wide number"],
        ["Oldest", "wide number"], ["Done/min", "wide number"], ["Failed/min", "wide number"], [html`<span class="unseen">Actions</span>`])}
      <tbody>${repeat(shown, ({ kind }) => kind, (one) => html`<tr>
        <th scope="row"><a class="open" href=${toTasks({ kind: one.kind })}>${one.kind}</a>${pause(one)}</th>
        <td class="number">${isStranded(one) ? state("nobody", "none") : count(one.workers)}</td>
        <td class="wide number">${count(one.slots)}</td>
        <td class="wide number">${count(one.running)}</td>
        <td class="number">${count(one.queued)}</td>
        <td class="wide number dim">${count(one.deferred)}</td>
        <td class="wide number">${optional(one.oldest_ms, span)}</td>
        <td class="wide number">${optional(one.succeeded_per_minute, count)}</td>
        <td class="wide number">${one.failed_per_minute ? state("failed", count(one.failed_per_minute)) : optional(one.failed_per_minute, count)}</td>
        <td class="number">${one.paused ? order("resumeKind", one.kind, "Resume") : order("pauseKind", one.kind, "Pause")}</td>
      </tr>`)}</tbody>
    </table>
    ${more}
  </section>`;
}

/** @type {(list: WorkerList) => Html} */
function sessions({ workers: all, total }) {
  const [shown, more] = some("workers", all, (worker) => worker.state === "unresponsive");
  return html`<section>
    <h2>Workers</h2>
    <table class="workers">
      ${head(["Worker"], ["State"], ["Slots"], ["Kinds", "wide"], ["Caller", "wide"], ["Last seen", "wide number"])}
      <tbody>${repeat(shown, ({ worker }) => worker, (one) => html`<tr>
        <th scope="row"><a class="open" href=${toTasks({ node: one.worker })}>${one.worker}</a></th>
        <td>${state(one.state)}</td>
        <td>${slots(one)}</td>
        <td class="wide dim"><span class="clamp">${one.kinds.join(", ")}${one.kind_count > one.kinds.length ? ` and ${count(one.kind_count - one.kinds.length)} more` : ""}</span></td>
        <td class="wide dim">${one.principal ? named(one.principal) : "–"}</td>
        <td class="wide number dim">${span(one.last_seen_ms + now() - (s.known.workers ?? now()))} ago</td>
      </tr>`)}</tbody>
    </table>
    ${more}
    ${total > all.length ? html`<p class="dim">Showing ${count(all.length)} of ${count(total)} workers.</p>` : nothing}
  </section>`;
}

/** @type {(outbox: OutboxView) => boolean} */
const isBehind = ({ lag_ms }) => (lag_ms ?? 0) >= LAG_HIGH;

/** @type {(list: WorkerList) => Html} */
function outboxes({ outboxes: known = [], relays = [] }) {
  // A leader of release 0.4 lists only relays.
  /** @type {OutboxView[]} */
  const all = known.length > 0 ? known : relays.map((relay) => ({ ...relay, name: relay.outbox }));
  if (all.length === 0) return nothing;
  const [shown, more] = some("outboxes", all, (one) => Boolean(one.stalled || one.invalid) || isBehind(one));
  return html`<section>
    <h2>Outboxes</h2>
    <table class="workers relays">
      ${head(["Outbox"], ["Relay", "wide"], ["Lag", "number"], ["Invalid rows", "number"], ["Last seen", "wide number"])}
      <tbody>${shown.map((one) => html`<tr>
        <th scope="row"><div>${named(one.name)}</div>
          ${one.stalled ? html`<div>${state("failed", "stalled")} <span class="dim">${named(one.stalled)}</span></div>` : nothing}</th>
        <td class="wide dim">${relays.find(({ outbox }) => outbox === one.name)?.worker ?? "none"}</td>
        <td class="number">${typeof one.lag_ms !== "number" ? "unknown" : isBehind(one) ? state("missed", span(one.lag_ms)) : span(one.lag_ms)}</td>
        <td class="number">${one.invalid ? state("failed", count(one.invalid)) : optional(one.invalid, count)}</td>
        <td class="wide number dim">${span(one.last_seen_ms + now() - (s.known.workers ?? now()))} ago</td>
      </tr>`)}</tbody>
    </table>
    ${more}
  </section>`;
}
