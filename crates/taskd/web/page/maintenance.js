// Takes nodes out of service and returns them, and shows what that is waiting for.
import { get, part, put, remove } from "./api.js";
import { reads, want } from "./cluster.js";
import { agreed, attempt, orders, tell } from "./orders.js";
import { named, order } from "./parts.js";
import { s } from "./store.js";

/** @type {(node: string) => string} */
const path = (node) => `nodes/${part(node)}/maintenance`;

/**
 * The progress of each node that is in maintenance or is returning from it.
 * @type {Map<string, MaintenanceStatus>}
 */
const progress = new Map();

/** @type {(node: string) => boolean} */
const isListed = (node) => s.status?.maintenance?.includes(node) ?? false;

reads("maintenance", async () => {
  try {
    for (const node of new Set([...(s.status?.maintenance ?? []), ...progress.keys()])) {
      /** @type {MaintenanceStatus | undefined} */
      const status = await get(path(node)).catch((/** @type {Problem} */ error) => {
        // A returning node can be unknown until it joins the cluster.
        if (error.status !== 404) throw error;
      });
      if (!status) continue;
      if (status.in_maintenance || status.waiting_for.length > 0) progress.set(node, status);
      else progress.delete(node);
    }
  } finally {
    if (s.view === "" && progress.size > 0) want("maintenance");
  }
});

orders.enterMaintenance = (node) => attempt(async () => {
  const effect = "Its virtual IPs and leadership move to other nodes, and its running tasks finish. Keep the machine on until this page says that it can be switched off.";
  if (!(await agreed(`Take ${node} out of service?`, effect, "Enter maintenance", true))) return;
  progress.set(node, await put(path(node), "{}"));
  tell(`${node} is entering maintenance`);
});

orders.exitMaintenance = (node) => attempt(async () => {
  progress.set(node, await remove(path(node)));
  tell(`${node} is returning to service`);
});

/**
 * Describes the maintenance of a node, or returns undefined if it is in service.
 * @param {string} node
 */
export function maintenanceNote(node) {
  const status = progress.get(node);
  if (!status) {
    if (!isListed(node)) return undefined;
    want("maintenance");
    return "in maintenance";
  }
  const waiting = status.waiting_for.length > 0 && `waiting for ${status.waiting_for.join(", and for ")}`;
  if (!status.in_maintenance) return waiting ? named(`returning to service: ${waiting}`) : undefined;
  return named([waiting ? `entering maintenance: ${waiting}` : "in maintenance: can be switched off", ...status.warnings].join("; "));
}

/**
 * Returns the button that takes a node out of service or returns it.
 * @param {string} node
 */
export const maintenanceButton = (node) =>
  (progress.get(node)?.in_maintenance ?? isListed(node)) ? order("exitMaintenance", node, "Exit maintenance") : order("enterMaintenance", node, "Enter maintenance");
