// Distinguishes a reloaded definition from a second definition with the same name.
//
// Development servers evaluate an edited module and its importers again, but retain the module that has the
// app. They do not announce that, so the call stack has to show it. In development, doubtful cases count as
// reloads, because a worker, which never reloads a module, rejects every duplicate.

import { statSync } from "node:fs";
import { findSourceMap } from "node:module";
import { isAbsolute } from "node:path";
import { fileURLToPath } from "node:url";

import { type Callee, captureCallSites } from "./replay/call-stack.js";
import { IS_WORKER } from "./runtime.js";

/** The start of the name of a module in webpack, including its layer. The rest is a relative path. */
const WEBPACK_PREFIX = /^webpack(-internal)?:\/\/[^/]*\/(\([^/]*\)\/)?/;
/** Matches the files that contain several modules, and whose names change. */
const CHUNK = /[\\/]\.next[\\/]|\.hot-update\.js$/;
/** Matches the scripts that are not the application's own. */
const LIBRARY = /^node:|^ext:|[\\/]node_modules[\\/]/;

/** Identifies the current run of synchronous code. */
let currentTurn: object | undefined;

/**
 * The statement of a module that has defined a task, a schedule, a hook or an outbox.
 *
 * @internal
 */
export class Site {
  /** The source file, unless a bundler hides it. */
  readonly #file: string | undefined;
  /** The name and the hash of the evaluated code. */
  readonly #script: string;
  readonly #position: string;
  /** True if no loader evaluates the statement again: it is in an ES module, or in a plain function. */
  readonly #isFinal: boolean;
  /** The scripts of the functions that the statement has called, if it is at the top level of its module. */
  readonly #helpers: string | undefined;
  /** True if a bundler has started the module in this turn, and the module has not awaited anything. */
  readonly #isStarting: boolean;
  readonly #turn: object;
  readonly #timeMs = Date.now();

  /** `callee` is the running function that the application has called. */
  constructor(callee: Callee) {
    const calls = captureCallSites(callee).filter((call) => !call.isAsync() && call.getLineNumber());
    // The direct caller can be a helper that several modules share.
    const body = calls.findIndex((call, index) => isModuleBody(call, calls[index + 1]));
    const outermost = calls.findLast((call) => !LIBRARY.test(scriptOf(call))) ?? calls[0];
    const [call, loader] = body < 0 ? [outermost] : calls.slice(body);
    const name = call ? scriptOf(call) : "";
    this.#file = call && sourceFileOf(name, call);
    // Only V8 has the hash.
    this.#script = `${name} ${call?.getScriptHash?.()}`;
    this.#position = `${call?.getLineNumber()}:${call?.getColumnNumber()}`;
    // Only Node.js has the positions that distinguish a function from the body of a module.
    const isFunction = body < 0 && call?.getEnclosingLineNumber?.() !== undefined && this.#file === name;
    this.#isFinal = (name.startsWith("file:") || isFunction) && !call?.isEval();
    this.#helpers = body < 0 ? undefined : calls.slice(0, body).map(scriptOf).join();
    this.#isStarting = loader !== undefined && !loader.getFileName()?.startsWith("node:");
    if (!currentTurn) void Promise.resolve().then(() => (currentTurn = undefined));
    this.#turn = currentTurn ??= {};
  }

  /** Throws an error with `message`, unless this site can be a reloaded form of `earlier` in `app`. */
  checkReplaces(earlier: Site | undefined, app: object, message: string): void {
    if (!earlier) return;
    // Nothing is reloaded in production, but several bundles can add the same module to a global app.
    const mayRepeat = isDevelopment() || (!(IS_WORKER in globalThis) && isGlobal(app));
    if (mayRepeat && this.#mayReload(earlier)) return;
    throw new Error(earlier.#file ? `${message} in ${earlier.#file}` : message);
  }

  /** Returns true if this site is certainly in a later evaluation of the module that has `earlier`. */
  supersedes(earlier: Site): boolean {
    const isSameFile = this.#file !== undefined && this.#file === earlier.#file;
    const isRestarted = this.#isStarting && this.#turn !== earlier.#turn;
    return isSameFile && (this.#script !== earlier.#script || isRestarted);
  }

  /** Returns true if a top-level statement runs again, either after a reload or in a loop that awaits. */
  repeats(earlier: Site): boolean {
    return this.#helpers !== undefined && this.#helpers === earlier.#helpers && this.#runsAgain(earlier);
  }

  #mayReload(earlier: Site): boolean {
    // After an edit, the definition may also have moved to another file.
    if (this.supersedes(earlier) || earlier.#isEdited()) return true;
    if (this.#file === undefined || earlier.#file === undefined) return this.#turn !== earlier.#turn;
    // An unchanged module is evaluated again when one of its imports has changed.
    return this.#runsAgain(earlier);
  }

  #runsAgain(earlier: Site): boolean {
    const isSame = this.#script === earlier.#script && this.#position === earlier.#position;
    return isSame && !this.#isFinal && this.#turn !== earlier.#turn;
  }

  #isEdited(): boolean {
    if (this.#file === undefined) return false;
    try {
      const editedMs = Math.floor(statSync(this.#file).mtimeMs);
      return editedMs > this.#timeMs && editedMs <= Date.now();
    } catch {
      // The file was renamed or deleted. A bundle can also run without its sources.
      return this.#turn !== currentTurn;
    }
  }
}

/**
 * Hooks in the order of their registration, without those of outdated modules.
 *
 * @internal
 */
export class Hooks<H> {
  /** The same array for the lifetime of the app. */
  readonly list: H[] = [];
  #entries: { hook: H; site: Site }[] = [];

  add(hook: H, site: Site): void {
    // In Vite, every import awaits, so only the hook's code distinguishes a reload from a loop.
    const isOutdated = (old: { hook: H; site: Site }): boolean =>
      site.supersedes(old.site) || (site.repeats(old.site) && String(hook) === String(old.hook));
    if (isDevelopment()) this.#entries = this.#entries.filter((entry) => !isOutdated(entry));
    this.#entries.push({ hook, site });
    this.list.splice(0, Infinity, ...this.#entries.map((entry) => entry.hook));
  }
}

function isDevelopment(): boolean {
  return !(IS_WORKER in globalThis) && variable("NODE_ENV") !== "production";
}

function isGlobal(app: object): boolean {
  // Reading the properties would run their getters.
  return Reflect.ownKeys(globalThis).some(
    (key) => Reflect.getOwnPropertyDescriptor(globalThis, key)?.value === app,
  );
}

function variable(name: string): string | undefined {
  try {
    return process.env[name];
  } catch {
    // Deno can deny access to single variables.
    return undefined;
  }
}

function scriptOf(call: NodeJS.CallSite): string {
  return call.getScriptNameOrSourceURL?.() ?? "";
}

function isModuleBody(call: NodeJS.CallSite, caller: NodeJS.CallSite | undefined): boolean {
  // Turbopack wraps each module in a function. Other loaders evaluate it as a script of its own.
  if (caller?.getFileName()?.endsWith("[turbopack]_runtime.js")) return true;
  const name = call.getFunctionName();
  // Vite uses the constructor of async functions, whose script begins with a parenthesis.
  const columnMax = call.isEval() ? 2 : 1;
  const isWholeScript =
    call.getEnclosingLineNumber?.() === 1 && (call.getEnclosingColumnNumber() ?? Infinity) <= columnMax;
  return isWholeScript && (!name || name === "eval");
}

function sourceFileOf(script: string, call: NodeJS.CallSite): string | undefined {
  if (WEBPACK_PREFIX.test(script)) return script.replace(WEBPACK_PREFIX, "");
  if (!CHUNK.test(script) && !variable("NEXT_RUNTIME")) return pathOf(script);
  const entry = findSourceMap(script)?.findEntry(
    (call.getLineNumber() ?? 1) - 1,
    (call.getColumnNumber() ?? 1) - 1,
  );
  return entry && "originalSource" in entry ? pathOf(entry.originalSource) : undefined;
}

function pathOf(name: string): string | undefined {
  try {
    if (name.startsWith("file:")) return fileURLToPath(name);
  } catch {
    return undefined;
  }
  return isAbsolute(name) ? name.replace(/\?.*/, "") : undefined;
}
