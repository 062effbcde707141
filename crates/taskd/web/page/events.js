// What happens, as it happens. The reader can hold it.
import { brief, clock } from "./format.js";
import { toTask, words } from "./parts.js";
import { BAD, sign } from "./states.js";
import { feed, s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

const SHOWN = 40;
const LOUD = { leader: "moved", vip: "moved" };

/** Only what is wrong, or has moved, has a sign. */
function mark({ what, state }) {
  if (BAD.includes(state) || ["gone", "silent", "stopping", "retrying"].includes(state)) return state;
  return LOUD[what];
}

export function events() {
  const all = s.held ?? feed();
  if (all.length === 0 && !s.known.past) return nothing;
  const newer = s.held ? feed().findIndex((change) => change === s.held[0]) : 0;
  return html`<section class="events">
    <h2>Events <button class="quiet" data-do="hold" aria-pressed=${s.held ? "true" : "false"}>${newer > 0 ? `Paused (${newer} new)` : "Pause"}</button>
      ${s.decisions.length > 0 ? html`<button class="quiet" data-do="decisions" aria-pressed=${s.showsDecisions ? "true" : "false"}>Show decisions</button>` : nothing}</h2>
    ${all.length === 0 ? html`<p class="dim">No recent events.</p>` : nothing}
    <ol>${repeat(all.slice(0, SHOWN), ({ id }) => id, (change) => {
      const sort = mark(change);
      return html`<li>
        <time>${clock(change.at_ms)}</time>
        ${sort ? sign(sort) : html`<span class="sign"></span>`}
        <span class="clamp ${sort ? "" : "dim"}" title=${change.words}>${change.task ? html`<a href=${toTask(change.task)}>${words(brief(change.words))}</a>` : words(change.words)}</span>
      </li>`;
    })}</ol>
  </section>`;
}
