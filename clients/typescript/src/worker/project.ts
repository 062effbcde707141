// Reads the settings of the application's project that identify a module and determine how it must be loaded.

import { existsSync, readFileSync } from "node:fs";
import { dirname, join, relative, resolve } from "node:path";

/** Bounds a cycle of `extends`. */
const CONFIGS_MAX = 8;

export const METADATA_HINT = "compile with tsc, or use --import ts-node/register";

/** Returns true if Node.js treats the file as CommonJS. */
export function isCommonJs(path: string): boolean {
  if (/\.[cm][jt]s$/.test(path)) return /\.c[jt]s$/.test(path);
  const manifest = nearest(path, "package.json");
  return !manifest || (JSON.parse(readFileSync(manifest, "utf8")) as { type?: unknown }).type !== "module";
}

/** Returns a name for a module that is the same in every release directory: its package and its path in there. */
export function moduleName(target: string): string {
  const path = resolve(target);
  const manifest = nearest(path, "package.json");
  if (!manifest) return relative(resolve(), path);
  return `${setting(manifest, "name") ?? ""}:${relative(dirname(manifest), path)}`;
}

/** Returns true if the file is TypeScript with `emitDecoratorMetadata`, by which NestJS and TypeORM find types. */
export function needsDecoratorMetadata(path: string): boolean {
  let config = /\.[cm]?tsx?$/.test(path) ? nearest(path, "tsconfig.json") : undefined;
  for (let count = 0; config && count < CONFIGS_MAX; count++) {
    const value = setting(config, "emitDecoratorMetadata");
    if (value) return value === "true";
    const base = setting(config, "extends");
    config = base && resolve(dirname(config), base.endsWith(".json") ? base : `${base}.json`);
  }
  return false;
}

/** Returns true if the options of Node.js load tsx, whose compiler cannot emit decorator metadata. */
export function usesTsx(execArgv: string[]): boolean {
  return [...execArgv, process.env.NODE_OPTIONS ?? ""].some((option) =>
    /(^|[ =]|node_modules\/)tsx($|[ /])/.test(option),
  );
}

function nearest(path: string, name: string): string | undefined {
  const directory = dirname(path);
  if (directory === path) return undefined;
  return existsSync(join(directory, name)) ? join(directory, name) : nearest(directory, name);
}

/** Finds a Boolean or a string by its key. A tsconfig.json can have comments and trailing commas, so it is not parsed. */
function setting(file: string, key: string): string | undefined {
  if (!existsSync(file)) return undefined;
  const text = readFileSync(file, "utf8").replace(/("(?:[^"\\]|\\.)*")|\/\/.*|\/\*[^]*?\*\//g, "$1");
  return new RegExp(`"${key}"\\s*:\\s*"?([^"\\s,}]+)`).exec(text)?.[1];
}
