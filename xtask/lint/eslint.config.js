import { readFileSync } from "node:fs";
import { posix } from "node:path";

import js from "@eslint/js";
import { defineConfig, globalIgnores } from "eslint/config";
import typescript from "typescript-eslint";

// Paths are relative to the root of the repository, where ESLint runs.
const PAGE_TYPES = "crates/taskd/web/types";

// Vendored files and files that predate these checks are excluded. Do not add new files to either list.
const { exclude } = JSON.parse(readFileSync(`${PAGE_TYPES}/tsconfig.json`, "utf8"));
const OLD_PAGE_TESTS = ["browser", "leader.test", "mock", "page.test", "scenes", "smoke.test", "watch"];

// The tests run in Node.js and pass functions to the browser.
const PAGE_TEST_GLOBALS = ["CSS", "Range", "URL", "document", "getComputedStyle", "innerWidth", "location", "performance", "process"];

export default defineConfig(
  globalIgnores(exclude.map((path) => posix.join(PAGE_TYPES, path))),
  globalIgnores(OLD_PAGE_TESTS.map((name) => `tests/web-ui/${name}.mjs`)),
  js.configs.recommended,
  typescript.configs.strict,
  // tsc reports undefined names, and it knows the browser's globals.
  { files: ["crates/taskd/web/page/**/*.js"], rules: { "no-undef": "off" } },
  {
    files: ["examples/chat/static/*.js"],
    languageOptions: { globals: { document: "readonly", EventSource: "readonly", fetch: "readonly" } },
  },
  {
    files: ["tests/web-ui/**/*.mjs"],
    languageOptions: { globals: Object.fromEntries(PAGE_TEST_GLOBALS.map((name) => [name, "readonly"])) },
    rules: { "@typescript-eslint/no-unused-vars": ["error", { ignoreRestSiblings: true }] },
  },
);
