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
/** Matches the numbers that Vite and webpack give to the imports of a module. */
const IMPORT_NUMBER = /(?<=__vite_ssr_import_|__WEBPACK_IMPORTED_MODULE_)\d+/g;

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
  /** True if a development server may have loaded the module, so that it follows the edits of its file. */
  readonly #isReloadable: boolean;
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
    const hasLoader = this.#isStarting || (call?.isEval() ?? false) || /^file:.*\?/.test(name);
    this.#isReloadable = hasLoader && isDevelopment() && exists(this.#file);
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

  /** Returns true if a definition at this site can be one that an edit has moved from the file of `other`. */
  mayHaveMovedFrom(other: Site): boolean {
    return other.#isReloadable && this.#file !== other.#file && other.#isEdited();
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
  #list: readonly H[] = [];
  #entries: Entry<H>[] = [];
  /** The entries with the same code as another one. Always empty in production. */
  #twins: Entry<H>[] = [];

  get list(): readonly H[] {
    this.#removeMoved();
    return this.#list;
  }

  add(hook: H, site: Site): void {
    const entry = { hook, site, code: String(hook).replace(IMPORT_NUMBER, "") };
    // In Vite, every import awaits, so only the hook's code distinguishes a reload from a loop.
    const isOutdated = (old: Entry<H>): boolean =>
      site.supersedes(old.site) || (site.repeats(old.site) && entry.code === old.code);
    this.#removeMoved();
    this.#store([...this.#entries.filter((old) => !(isDevelopment() && isOutdated(old))), entry]);
  }

  /** The file that a hook has left may be saved last, and then registers nothing that could replace it. */
  #removeMoved(): void {
    if (this.#twins.length === 0) return;
    const hasMoved = (old: Entry<H>): boolean =>
      this.#twins.some(({ code, site }) => code === old.code && site.mayHaveMovedFrom(old.site));
    this.#store(this.#entries.filter((entry) => !hasMoved(entry)));
  }

  #store(entries: Entry<H>[]): void {
    const hasTwin = (entry: Entry<H>): boolean =>
      entries.some((other) => other !== entry && other.code === entry.code);
    this.#entries = entries;
    this.#list = entries.map((entry) => entry.hook);
    this.#twins = isDevelopment() ? entries.filter(hasTwin) : [];
  }
}

interface Entry<H> {
  hook: H;
  site: Site;
  /** The hook's source text, without the parts that depend on its file. */
  code: string;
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

function exists(file: string | undefined): boolean {
  try {
    return file !== undefined && statSync(file).isFile();
  } catch {
    return false;
  }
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
