// An app with large arguments and results.

import { App, context } from "taskd-worker";

export const app = new App("documents", { edition: "0.7" });

export const echo = app.task("echo", (...values: unknown[]) => values);
export const generate = app.task("generate", (length: number) => "x".repeat(length));

app.task("inputs", () => context().inputs.length);
app.task("pid", () => process.pid);

app.task("save", (length: number) => {
  context().saveCheckpoint("saved");
  return "x".repeat(length);
});

app.workflow("fan", (flow, lengths: number[]) =>
  flow.all(lengths.map((length, index) => flow.start(`${index}`, echo.step("x".repeat(length))))),
);

app.workflow("measure", async (flow) => (await flow.run("text", generate.step(1))).length);
