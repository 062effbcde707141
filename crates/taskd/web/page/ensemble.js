// Shows the ZooKeeper servers, and how many more of them may fail.
import { head, named } from "./parts.js";
import { state } from "./states.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

/** @param {number | null} count */
function redundancy(count) {
  if (count === null) return state("unknown", "The redundancy is unknown");
  if (count === 0) return state("degraded", "No more servers may fail");
  return `${count} more ${count === 1 ? "server" : "servers"} may fail`;
}

/** @param {EnsembleServer} server */
function health(server) {
  if (server.health === "up") return state("ready", server.mode);
  return server.health === "down" && server.in_maintenance ? state("drained", "in maintenance") : state(server.health);
}

/** Returns the section of the overview, or nothing if the leader reports no ensemble. */
export function ensemble() {
  const status = s.status?.coordination?.ensemble;
  if (!status) return nothing;
  return html`<section class="ensemble">
    <h2>ZooKeeper</h2>
    <table>
      ${head(["Server"], ["Machine"], ["State"], ["Problem", "wide"])}
      <tbody>${status.servers.map((server) => html`<tr>
        <th scope="row">${named(server.address)}</th>
        <td>${server.nodes.join(", ") || "–"}</td>
        <td>${health(server)}</td>
        <td class="wide dim">${named(server.problem ?? "–")}</td>
      </tr>`)}</tbody>
    </table>
    <p class="dim">${redundancy(status.tolerated_failures)}</p>
  </section>`;
}
