// Compiles `src` into `dist`, and with `--check` also checks the types. It runs on every operating system.
//
// npm runs this script when it packs the package, or links a project to it, but does not install the
// development dependencies for it. The script then fetches only the compiler.

import { spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import process from "node:process";
import { fileURLToPath, URL } from "node:url";

const ESM = "tsconfig.json";
const CJS = "tsconfig.cjs.json";
/** The compiler, and the types from which it infers the declarations. */
const TOOLS = ["typescript", "@types/node", "undici-types"];
const COMPILER = "node_modules/typescript";
/** The code of the ES modules does not depend on types, and only the tests use their declarations. */
const WITHOUT_TYPES = { noCheck: true, declaration: false, noResolve: true, lib: [], types: [] };
/** Contains the digest of the inputs of the last build. */
const STAMP = "dist/.inputs";
/** Bounds the installation, which takes seconds unless the registry hangs. */
const INSTALL_MS_MAX = 600_000;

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
  const options = { cwd: directory, shell: true, stdio: ["ignore", 2, 2], timeout: INSTALL_MS_MAX };
  const [code, signal] = await once(spawn(command, options), "exit");
  if (code !== 0) throw new Error(`installing the compiler failed with ${signal ?? `exit code ${code}`}`);
}

/**
 * Runs the compiler in this process, so that both projects share the time that it needs to warm up.
 * @param {string} tools The directory whose `node_modules` contains `TOOLS`.
 * @param {boolean} checksTypes
 */
function compile(tools, checksTypes) {
  const ts = createRequire(import.meta.url)(resolve(tools, COMPILER));
  const typeRoots = [resolve(tools, "node_modules/@types")];
  for (const [project, overrides] of [
    [ESM, checksTypes ? {} : WITHOUT_TYPES],
    [CJS, {}],
  ]) {
    const config = ts.getParsedCommandLineOfConfigFile(project, { typeRoots, ...overrides }, ts.sys);
    const host = ts.createCompilerHost(config.options);
    host.jsDocParsingMode = ts.JSDocParsingMode.ParseForTypeErrors;
    const program = ts.createProgram(config.fileNames, config.options, host);
    const found = config.options.noCheck
      ? program.getSyntacticDiagnostics()
      : ts.getPreEmitDiagnostics(program);
    const errors = [...config.errors, ...found, ...program.emit().diagnostics];
    if (errors.length > 0) throw new Error(`\n${ts.formatDiagnostics(errors, host)}`);
  }
  writeFileSync("dist/cjs/package.json", '{"type": "commonjs"}\n');
}

/** @param {boolean} checksTypes */
async function build(checksTypes) {
  const digest = digestOfInputs();
  // npm repeats this script whenever a project that links to the clone installs its packages.
  if (!checksTypes && existsSync(STAMP) && readFileSync(STAMP, "utf8") === digest) return;
  rmSync(STAMP, { force: true });
  if (existsSync(COMPILER)) compile(".", checksTypes);
  else {
    const tools = mkdtempSync(join(tmpdir(), "taskd-worker-build-"));
    try {
      await installTools(tools);
      compile(tools, checksTypes);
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
