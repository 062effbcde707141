// Where everything is: the nodes with their slots, and which of them holds which virtual IP.
import { plural, span } from "./format.js";
import { now } from "./api.js";
import { maintenanceButton, maintenanceNote } from "./maintenance.js";
import { head, named, some, toTasks, toVip } from "./parts.js";
import { ofVip, state } from "./states.js";
import { led, s } from "./store.js";
import { html, nothing, svg } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

const WORDS_MAX = 8; // with more nodes the matrix has signs alone

/** The nodes as the leader sees them, with those that are missing; without a leader, the members that this node knows. */
function everyNode() {
  if (!s.nodes) return members();
  const missing = s.status.absent.filter(({ stopped }) => !stopped).map(({ node, since_ms }) => {
    const known = s.nodes.find((known) => known.node === node) ?? { node, state: "gone", attempts: 0, labels: {} };
    return { ...known, heard_ms: known.heard_ms ?? s.known.nodes - since_ms };
  });
  return [...missing, ...s.nodes.filter(({ node }) => !missing.some((gone) => gone.node === node))];
}

const members = () =>
  s.status.members.map(({ node, slots, note, phase, heard_ms }) => ({
    node, heard_ms, state: phase === "unreachable" ? "silent" : "member", slots: slots?.total ?? 0, used: slots ? slots.total - slots.free : 0, labels: {}, note,
  }));

export function nodes() {
  const [shown, more] = some("nodes", everyNode(), ({ node, state }) => !["ready", "member"].includes(state) || node === s.status.leader?.node);
  return html`<section class=${s.nodes ? "" : "fresh"}>
  <h2>Nodes</h2>
  <table class="nodes">
    ${head(["Node"], ["State"], ["Slots"], ["Labels", "wide"], ["Last seen", "wide number"], [html`<span class="unseen">Actions</span>`])}
    <tbody>${repeat(shown, ({ node }) => node, (node) => html`<tr>
      <th scope="row"><a class="open" href=${toTasks({ node: node.node })}>${node.node}</a> <small>${s.status.leader?.node === node.node ? (led() ? "leader" : "former leader") : nothing}</small></th>
      <td>${state(node.state)}</td>
      <td>${node.state === "gone" ? gone(node) : slots(node)}</td>
      <td class="wide dim"><span class="clamp">${says(node) ?? Object.entries(node.labels).filter(([key]) => key !== "node").map((pair) => html`${named(pair.join("="))} `)}</span></td>
      <td class="wide number dim">${node.heard_ms === null || node.heard_ms === undefined ? "–" : `${span(node.heard_ms + now() - (s.known.nodes ?? s.known.status))} ago`}</td>
      <td class="number">${s.nodes ? maintenanceButton(node.node) : nothing}</td>
    </tr>`)}</tbody>
  </table>
  ${more}
  ${everyNode().filter(({ node }) => maintenanceNote(node)).map(({ node }) => html`<p class="maintenance"><b>${node}</b> is ${maintenanceNote(node)}</p>`)}
  ${s.status.failsafe ? html`<p class="dim">Failsafe mode: ${failsafe(s.status.failsafe)}</p>` : nothing}
</section>`;
}

function failsafe({ enabled, active, problem }) {
  if (!enabled) return "off";
  if (problem) return named(`unavailable: ${problem}`);
  return active ? "active" : "ready";
}

/** What is special about a node, in the words of whoever knows. */
function says({ node, note, fault, drain }) {
  if (fault) return named(fault.words);
  if (!drain || maintenanceNote(node)) return note;
  const { by, reason } = drain.said;
  return named(`drained${by ? ` by ${by}` : ""}${reason ? `: ${reason}` : ""}`);
}

const gone = ({ attempts }) => (attempts > 0 ? `${plural(attempts, "task")} to reschedule` : "–");

/** At most eight cells, each for its share of the slots; the figure beside them is exact. */
export function slots({ slots, used }) {
  if (slots === 0) return "–";
  const cells = Math.min(8, slots);
  const cell = (_, at) => svg`<rect class=${(at * slots) / cells < used ? "used" : "free"} x=${at * 9 + 0.5} y="0.5" width="6" height="11" rx="1" />`;
  return html`<span class="slots"><svg width=${cells * 9} height="12" aria-hidden="true">${Array.from({ length: cells }, cell)}</svg>${used}/${slots}</span>`;
}

export function vips() {
  if (!s.vips?.length) return nothing;
  const names = [...new Set([...everyNode().map(({ node }) => node), ...s.vips.flatMap((vip) => Object.keys(vip.nodes))])];
  const fits = (node) => s.vips.some((vip) => vip.holder === node || (vip.nodes[node] && !vip.nodes[node].unfit));
  // In a large cluster only those nodes have a column that could hold something.
  const many = names.length > WORDS_MAX;
  const columns = many ? names.filter(fits) : names;
  const brief = columns.length > WORDS_MAX;
  const tall = brief && columns.some((node) => node.length > 3);
  const [shown, more] = some("vips", s.vips, (vip) => vip.state !== "held" || vip.trouble);
  const gone = new Map(everyNode().map(({ node, state }) => [node, state]));
  const heading = (node) => (gone.get(node) === "gone" && !brief ? `${node} (gone)` : node);
  return html`<section class="fresh">
    <h2>Virtual IPs</h2>
    <div class="scrolls" tabindex=${brief ? 0 : nothing} role=${brief ? "group" : nothing} aria-label=${brief ? "Virtual IPs" : nothing}>
    <table class="matrix ${brief ? "brief" : ""} ${tall ? "tall" : ""}">
      ${head(["Service"], ["Address", "wide"], ...columns.map((node) => [html`<span>${heading(node)}</span>`, "node"]), ["Next", "number"])}
      <tbody>${repeat(shown, ({ service }) => service, (vip) => html`<tr>
        <th scope="row"><a class="open" href=${toVip(vip.service)}>${vip.service}</a> ${vip.state === "held" ? nothing : state(ofVip(vip.state), vip.state.replace("_", " "))}</th>
        <td class="wide"><code>${vip.vips[0]?.address.replace(/\/\d+$/, "")}</code> <small>${vip.vips.length > 1 ? `+${vip.vips.length - 1}` : nothing}</small></td>
        ${columns.map((node) => html`<td class="node">${stands(vip, node, brief)}</td>`)}
        <td class="number">${names.length > 1 ? next(vip) : "–"}</td>
      </tr>`)}</tbody>
    </table>
    </div>
    ${more}
    ${names.length > columns.length ? html`<p class="dim">Not shown: ${plural(names.length - columns.length, "ineligible node")}</p>` : nothing}
  </section>`;
}

/** Where a node stands with a service: it has it, could have it, or cannot. */
function stands(vip, node, brief) {
  const here = vip.nodes[node];
  const word = (text) => (brief ? html`<span class="unseen">${text}</span>` : text);
  const recent = now() - vip.since_ms < 600_000;
  if (vip.holder === node && ["down", "unknown"].includes(vip.state)) return state("unknown", word("last holder"));
  if (vip.holder === node) return state(recent ? "moved" : "held", word("holder"));
  const why = here ? here.unfit : "no status reported";
  return why ? html`<span title=${why}>${state("unfit", html`<span class="unseen">${why}</span>`)}</span>` : state("able", word("eligible"));
}

/** Who would have it after its holder. */
const next = (vip) =>
  vip.order.find((node) => node !== vip.holder && vip.nodes[node] && !vip.nodes[node].unfit) ?? state("nobody", "none");
