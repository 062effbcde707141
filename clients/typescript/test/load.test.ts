// The errors of loading an app.

import assert from "node:assert/strict";
import { it } from "node:test";
import { fileURLToPath } from "node:url";

import { isCodeError, loadApp } from "../dist/worker/load.js";

it("recognizes a missing file and a missing app as broken code", async () => {
  for (const file of ["missing.js", "../dist/id.js"]) {
    const target = fileURLToPath(new URL(file, import.meta.url));
    await assert.rejects(loadApp(target), (error: Error) => isCodeError(error.message));
  }
  assert.equal(isCodeError("connect ECONNREFUSED 127.0.0.1:5432"), false);
});
