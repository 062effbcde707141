// Large payloads and results: their size, their beginning and a download link. References are never shown.
import { beginning } from "./api.js";
import { bytes } from "./format.js";
import { draw } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const PREVIEW_BYTES = 4_096;
const RETRY_MS = 10_000; // the pause before a preview is requested again after an error

/** @typedef {{ key: string, text?: string, error?: string, isLost?: boolean, retryAt?: number }} Preview */

/** The latest preview of each box, because the page is rendered every second.
 * @type {Map<string, Preview>} */
const previews = new Map();

/** @type {(preview: Preview, path: string) => Promise<void>} */
async function load(preview, path) {
  preview.retryAt = undefined;
  try {
    const text = await beginning(path, PREVIEW_BYTES);
    Object.assign(preview, { text, error: undefined, isLost: false });
  } catch (error) {
    const { message, code } = /** @type {Error & { code?: string }} */ (error);
    Object.assign(preview, { error: message, isLost: code === "lost_value", retryAt: Date.now() + RETRY_MS });
  }
  draw();
}

/** Returns the preview for a box, and requests it if necessary. An expired value does not return.
 * @type {(id: string, task: TaskView, path: string, value: LargeValue) => Preview} */
function previewOf(id, task, path, value) {
  const key = `${path} ${value.sha256}`;
  const known = previews.get(id);
  const preview = known?.key === key ? known : { key, retryAt: 0 };
  previews.set(id, preview);
  const hasExpired = preview.isLost && task.archived;
  if (!hasExpired && (preview.retryAt ?? Infinity) <= Date.now()) void load(preview, path);
  return preview;
}

/** @type {(task: TaskView, preview: Preview) => Html} */
function explanation(task, { text, error, isLost }) {
  if (isLost && task.archived) {
    return html`<p class="dim">
      This value has expired. The large values of archived tasks are deleted after
      <code>archive.retention_age</code>, or earlier if their space is needed.
    </p>`;
  }
  if (isLost) {
    return html`<p class="bad">
      This value is missing or corrupt in the archive. Restore its files from a backup;
      <code>taskd archive check</code> lists the tasks with missing values.
    </p>`;
  }
  if (error) return html`<p class="dim">Cannot read the value now: ${error}</p>`;
  return text === undefined ? html`<p class="dim">Loading…</p>` : nothing;
}

/** The section for a large payload or result.
 * @type {(task: TaskView, field: "payload" | "result", value: LargeValue, name: string, id: string) => Html} */
export function largeSection(task, field, value, name, id) {
  const path = `tasks/${task.id}/${field}`;
  const preview = previewOf(id, task, path, value);
  const isCut = value.bytes > PREVIEW_BYTES;
  const text = preview.text === undefined ? value.preview : `${preview.text}${isCut ? "…" : ""}`;
  const label = `Download the ${name.toLowerCase()}`;
  const link = html`<a class="button copies" href="v1/${path}" download aria-label=${label}>Download</a>`;
  const box = html`<pre id=${id} class="outcome value" tabindex="0" role="region" aria-label=${name}>
${text}</pre>`;
  return html`<section>
    <h2>${name} <small>${bytes(value.bytes)}</small> ${preview.isLost ? nothing : link}</h2>
    ${text ? box : nothing} ${explanation(task, preview)}
  </section>`;
}
