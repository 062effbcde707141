// An app that uses OpenTelemetry. Nothing is exported on a schedule during a test, so every line of output proves a flush.

import console from "node:console";
import process from "node:process";

import { metrics, trace } from "@opentelemetry/api";
import { MeterProvider, PeriodicExportingMetricReader } from "@opentelemetry/sdk-metrics";
import { BatchSpanProcessor, NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { App, context, Snooze } from "taskd-worker";

function exporter(print) {
  return {
    export(data, done) {
      print(data);
      done({ code: 0 });
    },
    forceFlush: () => Promise.resolve(),
    shutdown: () => Promise.resolve(),
  };
}

function printSpans(spans) {
  for (const span of spans) {
    const { name, attributes, status, events, parentSpanContext } = span;
    const ids = { id: span.spanContext().spanId, parent: parentSpanContext?.spanId };
    const error = status.code === 2 ? attributes["error.type"] : null;
    console.log(`span ${JSON.stringify({ name, ...ids, attributes, error, events: events.length })}`);
  }
}

function printMetrics({ scopeMetrics }) {
  for (const { dataPoints } of scopeMetrics.flatMap((scope) => scope.metrics))
    console.log(`calls ${dataPoints[0].value}`);
}

const processor = new BatchSpanProcessor(exporter(printSpans), { scheduledDelayMillis: 600_000 });
// Processors can read the active span, for example to copy its attributes.
processor.onStart = ({ name }) => name !== "own" && trace.getActiveSpan()?.isRecording();
new NodeTracerProvider({ spanProcessors: [processor] }).register();
const reader = new PeriodicExportingMetricReader({
  exporter: exporter(printMetrics),
  exportIntervalMillis: 600_000,
});
metrics.setGlobalMeterProvider(new MeterProvider({ readers: [reader] }));
const calls = metrics.getMeter("traced").createCounter("calls");

export const app = new App("traced", { edition: process.env.EDITION || undefined });

app.aroundTask(({ kind }, run) => {
  if (kind === "traced.annotated") trace.getActiveSpan().setAttribute("tenant", "ada");
  if (kind !== "traced.wrapped") return run();
  return trace.getTracer("traced").startActiveSpan("own", (span) => run().finally(() => span.end()));
});

async function act(how) {
  calls.add(1);
  if (how === "retry" && context().attempt < 3)
    throw context().attempt === 1 ? new Snooze(1) : new RangeError("no funds");
  if (how === "crash") process.kill(process.pid, "SIGKILL");
  if (how === "ignore") await new Promise(() => undefined);
  while (how === "block");
}

const plain = app.task("plain", act);
app.task("annotated", act);
app.task("wrapped", act);

app.workflow("order", async (flow) => {
  await flow.run("pay", plain.step("return"));
  await flow.run("ship", plain.step("return"));
});
