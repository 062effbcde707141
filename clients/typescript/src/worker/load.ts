import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { extname, isAbsolute, resolve } from "node:path";
import { pathToFileURL } from "node:url";

import { IS_WORKER, RUNTIME, type Runtime } from "../runtime.js";
import { isCommonJs, METADATA_HINT, needsDecoratorMetadata, usesTsx } from "./project.js";

/** A mistake in the command line or the app, for which a stack trace would not help. */
export class LoadError extends Error {}

/** Returns true if the output of a process that failed in `loadApp` indicates broken code. */
export function isCodeError(output: string): boolean {
  return /SyntaxError|ReferenceError|Cannot find (module|package)|does not exist|exports no App/.test(output);
}

interface AppLike {
  [RUNTIME](): Runtime;
}

/** Imports `FILE` or `FILE:EXPORT` and returns its app. */
export async function loadApp(target: string): Promise<Runtime> {
  const { file, name } = parseTarget(target);
  const path = resolve(file);
  if (!existsSync(path)) throw new LoadError(`${path} does not exist`);
  Reflect.set(globalThis, IS_WORKER, true);
  const namespace = await loadModule(path);

  // The exports of a CommonJS module are the properties of its default export.
  const exported: Record<string, unknown> = {
    ...(isApp(namespace.default) ? {} : (namespace.default as object)),
    ...namespace,
  };
  const [app, ...others] = new Set((name ? [exported[name]] : Object.values(exported)).filter(isApp));
  if (!app)
    throw new LoadError(
      name ? `the export ${name} is not an App` : 'it exports no App: add export const app = new App("NAME")',
    );
  if (others.length > 0) throw new LoadError(`it exports several apps: select one with ${file}:EXPORT`);
  return app[RUNTIME]();
}

/** Describes a loader that would silently break the app's dependency injection. */
export function loaderProblem(target: string, execArgv: string[]): string | undefined {
  if (!usesTsx(execArgv) || !needsDecoratorMetadata(resolve(parseTarget(target).file))) return undefined;
  return `tsx ignores emitDecoratorMetadata, so NestJS would inject undefined: ${METADATA_HINT}`;
}

function parseTarget(target: string): { file: string; name: string | undefined } {
  const [, file = target, name] = /^(.+):([\w$]+)$/.exec(target) ?? [];
  return { file, name };
}

async function loadModule(path: string): Promise<Record<string, unknown>> {
  const require = createRequire(path);
  // The usual loaders of ts-node and SWC, which keep decorator metadata, extend only `require`.
  const hasRequireHook = /\.c?tsx?$/.test(path) && extname(path) in require.extensions;
  if (hasRequireHook && !usesTsx(process.execArgv) && isCommonJs(path)) {
    const exported = require(path) as Record<string, unknown>;
    return isApp(exported) ? { default: exported } : exported;
  }
  return (await import(pathToFileURL(path).href).catch((error: unknown) => {
    if ((error as NodeJS.ErrnoException | undefined)?.code !== "ERR_UNKNOWN_FILE_EXTENSION") throw error;
    const hint = needsDecoratorMetadata(path)
      ? METADATA_HINT
      : "compile TypeScript first, or install tsx and add --import tsx";
    throw new LoadError(`${(error as Error).message}: ${hint}`);
  })) as Record<string, unknown>;
}

/** Imports modules into this process, like Node's option `--import`. */
export async function preload(modules: string[]): Promise<void> {
  const require = createRequire(resolve("index.js"));
  for (const module of modules) {
    // A path with a drive letter can also be parsed as a URL.
    const isUrl = URL.canParse(module) && !isAbsolute(module);
    await import(isUrl ? module : pathToFileURL(require.resolve(module)).href);
  }
}

function isApp(value: unknown): value is AppLike {
  return typeof value === "object" && value !== null && RUNTIME in value;
}
