// Arguments and results. They are formatted for reading, and copied exactly as they are stored.
import { bytes, shorten } from "./format.js";
import { indented } from "./json.js";
import { largeSection } from "./large.js";
import { copyButton } from "./parts.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const SHOWN_MAX = 20_000; // characters that are shown until the user requests all
const BLOCKS = /(?:[^\n]*\n){1,500}|[^\n]+/g;

/** @typedef {{ stored: string, size: number, beginning: string, blocks: string[] }} Formatted */

/** The latest value of each box, because the page is rendered every second.
 * @type {Map<string, Formatted>} */
const cache = new Map();

/** @type {(id: string, stored: string) => Formatted} */
function formatted(id, stored) {
  const known = cache.get(id);
  if (known?.stored === stored) return known;
  const text = indented(stored);
  const blocks = text.length > SHOWN_MAX ? [...text.match(BLOCKS) ?? []] : [];
  const value = { stored, size: new Blob([stored]).size, beginning: shorten(text, SHOWN_MAX), blocks };
  cache.set(id, value);
  return value;
}

/** @type {(name: string) => string} */
const idOf = (name) => name.toLowerCase().replaceAll(" ", "-");

/** @type {(task: TaskView, name: string, stored: string) => Html} */
function section(task, name, stored) {
  const id = idOf(name);
  const { size, beginning, blocks } = formatted(id, stored);
  const key = `${task.id} ${id}`;
  const isExpanded = blocks.length > 0 && s.whole.has(key);
  return html`<section>
    <h2>${name} ${copyButton(stored, name.toLowerCase())}</h2>
    <pre id=${id} class="outcome value" tabindex="0" role="region" aria-label=${name}>${
      isExpanded ? blocks.map((block) => html`<div>${block}</div>`) : beginning}</pre>
    ${blocks.length === 0 || isExpanded ? nothing
      : html`<button class="quiet more" data-do="whole" value=${key}>Show all ${bytes(size)}</button>`}
  </section>`;
}

/** The result of a task or a run, if it has one.
 * @type {(task: TaskView, name?: string) => Html} */
export function result(task, name = "Result") {
  if (task.large_result) return largeSection(task, "result", task.large_result, name, idOf(name));
  return typeof task.result === "string" ? section(task, name, task.result) : nothing;
}

/** The payload of a task. Commands and the parameters of jobs have their own presentation.
 * @type {(task: TaskView, name?: string) => Html} */
export function payload(task, name = "Arguments") {
  if (task.large_payload) return largeSection(task, "payload", task.large_payload, name, idOf(name));
  const { kind, rules, payload: stored } = task.spec;
  if (!stored?.length || kind === "exec" || rules?.job) return nothing;
  if (typeof stored === "string") return section(task, name, stored);
  const hex = stored.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
  return section(task, `${name} in hexadecimal`, hex);
}
