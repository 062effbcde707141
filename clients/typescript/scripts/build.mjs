// Compiles `src` into `dist`, and with `--check` also checks the types. It runs on every operating system.
//
// npm runs this script when a project installs the package from a clone, but does not install the development
// dependencies for it. The script then fetches only the compiler.

import { spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { fileURLToPath, URL } from "node:url";

const ESM = "tsconfig.json";
const CJS = "tsconfig.cjs.json";
/** The compiler, and the types from which it infers the declarations. */
const TOOLS = ["typescript", "@types/node", "undici-types"];
const TSC = "node_modules/typescript/bin/tsc";
/** Contains the digest of the inputs of the last build. */
const STAMP = "dist/.inputs";
/** Bounds a step, which takes seconds unless the registry hangs. */
const STEP_MS_MAX = 600_000;

/**
 * @param {string} name
 * @param {import("node:child_process").ChildProcess} child
 */
async function expectSuccess(name, child) {
  const [code, signal] = await once(child, "exit");
  if (code !== 0) throw new Error(`${name} failed with ${signal ?? `exit code ${code}`}`);
}

/** @returns {string} */
function digestOfInputs() {
  const names = readdirSync("src", { recursive: true, encoding: "utf8" });
  const sources = names.filter((name) => name.endsWith(".ts")).map((name) => join("src", name));
  const hash = createHash("sha256");
  for (const file of ["scripts/build.mjs", "package-lock.json", ESM, CJS, ...sources.sort()])
    hash.update(`${file}\0`).update(readFileSync(file));
  return hash.digest("hex");
}

/**
 * Installs the locked versions of `TOOLS`.
 * @param {string} directory
 */
async function installTools(directory) {
  const lock = JSON.parse(readFileSync("package-lock.json", "utf8"));
  const dependencies = {};
  const packages = { "": { dependencies } };
  for (const name of TOOLS) {
    const { version, integrity } = lock.packages[`node_modules/${name}`];
    dependencies[name] = version;
    packages[`node_modules/${name}`] = { version, integrity };
  }
  writeFileSync(join(directory, "package.json"), JSON.stringify({ dependencies }));
  writeFileSync(join(directory, "package-lock.json"), JSON.stringify({ lockfileVersion: 3, packages }));
  // The options of the calling npm are inherited, including the registry, but some of them must not apply.
  const command =
    "npm ci --prefix . --global=false --location=project --dry-run=false --package-lock " +
    "--prefer-offline --ignore-scripts --no-audit --no-fund --loglevel=error";
  // On Windows, npm is a batch file and needs a shell. The output of `npm pack` must be only the file name.
  const options = { cwd: directory, shell: true, stdio: ["ignore", 2, 2], timeout: STEP_MS_MAX };
  await expectSuccess("installing the TypeScript compiler", spawn(command, options));
}

/**
 * @param {string} tools The directory whose `node_modules` contains `TOOLS`.
 * @param {boolean} checksTypes
 */
async function compile(tools, checksTypes) {
  // Only the tests use the declarations of the ES modules.
  const projects = [[ESM, ...(checksTypes ? [] : ["--noCheck", "--declaration", "false"])], [CJS]];
  const tsc = [join(tools, TSC), "--typeRoots", join(tools, "node_modules/@types"), "--project"];
  const options = { stdio: "inherit", timeout: STEP_MS_MAX };
  const results = await Promise.allSettled(
    projects.map((args) => expectSuccess("tsc", spawn(process.execPath, [...tsc, ...args], options))),
  );
  for (const result of results) if (result.status === "rejected") throw result.reason;
  writeFileSync("dist/cjs/package.json", '{"type": "commonjs"}\n');
}

/** @param {boolean} checksTypes */
async function build(checksTypes) {
  const digest = digestOfInputs();
  // npm repeats this script whenever a project that links to the clone installs its packages.
  if (!checksTypes && existsSync(STAMP) && readFileSync(STAMP, "utf8") === digest) return;
  rmSync(STAMP, { force: true });
  if (existsSync(TSC)) await compile(".", checksTypes);
  else {
    const tools = mkdtempSync(join(tmpdir(), "taskd-worker-build-"));
    try {
      await installTools(tools);
      await compile(tools, checksTypes);
    } finally {
      rmSync(tools, { recursive: true, force: true });
    }
  }
  writeFileSync(STAMP, digest);
}

process.chdir(fileURLToPath(new URL("..", import.meta.url)));
try {
  await build(process.argv.includes("--check"));
} catch (error) {
  process.stderr.write(`cannot build taskd-worker: ${error.message}\n`);
  process.exitCode = 1;
}
