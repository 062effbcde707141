// Keys, and what is typed. Rows are walked by moving the real focus from link to link, so Enter needs no code.
import { step as stepMatch } from "./find.js";
import { orders } from "./orders.js";
import { toView } from "./parts.js";
import { found } from "./rows.js";
import { delegated, drawNow, isList, s } from "./store.js";
import { zoomIn, zoomOut, zoomToFit } from "./zoom.js";

const TYPING = 200; // a search waits until the typist pauses

let typing = 0;

/** Puts a field of the filters into the address, from where it is read. */
function apply({ name, value }) {
  clearTimeout(typing);
  if (!(isList() || s.view === "trends") || (s.filter[name] ?? "") === value) return;
  // A date replaces the comparison of a trend.
  history.replaceState(null, "", toView(s.view, { ...s.filter, at: "", [name]: value }));
  dispatchEvent(new Event("hashchange"));
}

document.addEventListener("input", ({ target }) => {
  // A date is invalid while it is being typed.
  if (target.form?.matches(".dates") && target.validity.valid) return apply(target);
  if (!target.form?.matches(".filters") || !target.validity.valid) return;
  clearTimeout(typing);
  typing = setTimeout(apply, target.matches("input") ? TYPING : 0, target);
});
document.addEventListener("submit", (event) => event.target.matches(".filters, .dates") && event.preventDefault());

/** From the search to the first of what it finds, once that is there. */
async function arrive(field) {
  apply(field);
  await found.first;
  drawNow();
  field.blur();
  step(1);
}

/** The top of the first row that nothing covers. */
const covered = () => document.querySelector(".bar-top")?.getBoundingClientRect().bottom ?? 0;

function step(by) {
  const links = [...document.querySelectorAll("main a.open")];
  const at = links.indexOf(document.activeElement.closest("tr, li, foreignObject")?.querySelector("a.open"));
  const seen = links.findIndex((link) => link.getBoundingClientRect().top >= covered());
  const to = links[at < 0 ? seen : Math.min(links.length - 1, Math.max(0, at + by))];
  to?.focus();
}

const here = () => (document.activeElement.closest("[data-id]") ?? document.querySelector("article"))?.dataset.id;
/** The selection is kept while another view is open, but does not apply there. */
const hasSelection = () => isList() && (found.marked.size > 0 || Boolean(found.every));
const aimed = () => (hasSelection() ? "" : here());

function search() {
  if (delegated()) return;
  if (!isList()) location.hash = "#tasks";
  // The view is drawn once the address has changed.
  setTimeout(() => {
    drawNow();
    document.getElementById("search")?.select();
  });
}

function leave() {
  if (s.notice) return orders.close();
  if (hasSelection()) return orders.none();
  if (["", "jobs", "tasks", "workflows", "workers"].includes(s.view) || (s.view === "trends" && !s.filter.name)) return;
  if (s.walked) history.back();
  else location.hash = { task: "#tasks", job: "#jobs", trends: "#trends" }[s.view] ?? "#";
}

const onRow = (what) => () => {
  const id = aimed();
  if (id !== undefined) orders[what](id);
};

const keys = {
  "/": () => (document.getElementById("job-search") ? document.getElementById("job-search").select() : search()),
  j: () => step(1),
  k: () => step(-1),
  x: () => isList() && here() && orders.mark(here()),
  r: onRow("retry"),
  c: onRow("cancel"),
  f: () => document.getElementById("find")?.select(),
  n: () => stepMatch(1),
  N: () => stepMatch(-1),
  "+": zoomIn,
  "=": zoomIn,
  "-": zoomOut,
  0: zoomToFit,
  "?": () => orders.keys(),
  Escape: leave,
};

document.addEventListener("keydown", (event) => {
  const { target, key } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (target.id === "search" && (key === "Enter" || key === "ArrowDown" || (key === "Escape" && !target.value))) {
    event.preventDefault();
    return arrive(target);
  }
  if (target.matches("input:not([type=checkbox]), select, textarea, .run-form *") || !keys[key]) return;
  event.preventDefault();
  keys[key]();
  drawNow();
});
