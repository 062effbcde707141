// The app of deployments.test.ts. Each effect that a check must avoid ends the process.

import { App } from "taskd-worker";

const effect = (): never => process.exit(0);

export const app = new App("shop");
app.onStartup(effect);
app.onSubmit(effect);
app.aroundTask(effect);
const act = app.task("act", effect);

app.workflow("order", { version: 2 }, async (flow, mistake: string = "") => {
  console.log("noise");
  console.error("noise");
  if (mistake.startsWith("bug")) throw new RangeError("two\nlines");
  if (mistake === "call") await act();
  if (mistake === "submit") await act.submit();
  if (mistake === "exit") effect();
  await flow.run("charge", act.step());
  await flow.value("token", effect);
});
