// Derives the parts of an outbox's identity that SQL cannot provide. The Python SDK derives the same values.

import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { hostname } from "node:os";

const LOCAL_NAME = /^([/@]|(localhost[\w.]*|127\.[\d.]+|0\.0\.0\.0|\[?::1\]?|host\.\w+\.internal):)/i;
/** A name such as `db` belongs to one machine in Docker Compose, but not in Kubernetes. */
const SHORT_NAME = /^[\w-]+:\d+\//;

const POD_SUFFIX = /-[a-z\d]{6,10}-[a-z\d]{5}$/;
const CONTAINER_NAME = /^[a-f\d]{12}$/;

/** Returns true if the name of an outbox can refer to another server on another machine. */
export function isLocal(name: string): boolean {
  return LOCAL_NAME.test(name) || (SHORT_NAME.test(name) && !isKubernetes());
}

/** Returns one identifier that survives a reboot, and one that survives the replacement of a container. */
export function machineIds(): string[] {
  return [stableName(), read("/proc/sys/kernel/random/boot_id")]
    .filter((value) => value !== "")
    .map((value) => createHash("sha256").update(value).digest("hex").slice(0, 16));
}

/** Avoids the generated host names of containers, which change with each deployment. */
function stableName(): string {
  const host = hostname();
  if (isKubernetes()) return host.replace(POD_SUFFIX, "");
  if (CONTAINER_NAME.test(host)) return read("/sys/class/dmi/id/product_uuid") || host;
  return host + read("/etc/machine-id");
}

function isKubernetes(): boolean {
  return "KUBERNETES_SERVICE_HOST" in process.env;
}

function read(file: string): string {
  try {
    return readFileSync(file, "utf8");
  } catch {
    return "";
  }
}
