// One virtual IP: why it is where it is, and who else could have it.
import { get, now, part } from "./api.js";
import { reads } from "./cluster.js";
import { clock, when } from "./format.js";
import { advice, head, named, nothing as empty, order } from "./parts.js";
import { ofVip, state } from "./states.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

reads("vip", async () => {
  const { name } = s.filter;
  const [page, why] = await Promise.all([get("vips"), get(`vips/${part(name)}/why`).catch(() => ({ reasons: [] }))]);
  s.vips = page.services;
  if (s.filter.name === name) s.vip = why;
});

export function vip() {
  const found = s.vips?.find(({ service }) => service === s.filter.name);
  if (!found) return s.vips ? empty(`Service ${s.filter.name} not found.`, html`<a href="#">All virtual IPs</a>`) : html`<p class="empty dim">Loading…</p>`;
  const { service, holder, since_ms, vips, order: ranks, nodes } = found;
  const reasons = s.vip?.reasons ?? [];
  const able = ranks.some((node) => node !== holder && nodes[node] && !nodes[node].unfit);
  return html`<article class="fresh">
    <header>
      <h1 tabindex="-1"><small>Virtual IP</small> ${service}</h1> ${state(ofVip(found.state), found.state.replace("_", " "))}
      <span class="acts">${able ? order("move", service, "Move to the next node") : nothing}</span>
    </header>
    ${reasons.slice(0, 1).map((reason) => html`<p class="why">${advice(reason, s.vip.remedy)}</p>`)}
    ${reasons.slice(1).map((reason) => html`<p>${named(reason)}</p>`)}
    <div class="columns">
      <section class="fresh">
        <table class="ranks">
          ${head(["Node"], ["Status"], ["Since", "number"])}
          <tbody>${[...new Set([...ranks, ...Object.keys(nodes)])].map((node) => {
            const here = nodes[node];
            return html`<tr>
              <th scope="row">${node}</th>
              <td>${node === holder ? state("held", "holder") : here && !here.unfit ? state("able", "eligible") : state("unfit", named(here?.unfit ?? "no status reported"))}
                ${here?.note ? html`<span class="dim">${named(here.note)}</span>` : nothing}</td>
              <td class="number dim">${here ? when(here.since_ms, now()) : nothing}</td>
            </tr>`;
          })}</tbody>
        </table>
      </section>
      <dl class="facts">
        ${vips.map(({ address, interface: on }) => html`<dt>Address</dt><dd><code>${address}</code> on ${named(on)}</dd>`)}
        <dt>Holder</dt><dd>${holder ?? "none"}${since_ms ? `, since ${now() - since_ms < 3_600_000 ? clock(since_ms) : when(since_ms, now())}` : ""}</dd>
        <dt>Failover order</dt><dd>${ranks.join(", ")}</dd>
      </dl>
    </div>
  </article>`;
}
