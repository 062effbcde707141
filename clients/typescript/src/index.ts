export { App, type AppOptions, type ScheduleOptions } from "./app.js";
export type { Codec } from "./codec.js";
export { context, type Context, type Input, type NominalTime, type Origin, type RunStep } from "./context.js";
export type { DefinitionOptions, Failure, WorkflowOptions } from "./definition.js";
export {
  Fail,
  LimitExceeded,
  MessageTimeout,
  RequestError,
  ResultExpired,
  Retry,
  SignalTimeout,
  Snooze,
  TaskdError,
  TaskFailed,
} from "./errors.js";
export type { Flow, Pending } from "./flow.js";
export type { Handle, Status, WaitOptions } from "./handle.js";
export type { Job } from "./job.js";
export type { Json } from "./json.js";
export type { Duration } from "./time.js";
export type { TaskOptions } from "./options.js";
export type { OutboxExecutor } from "./outbox/insertion.js";
export { Outbox, type OutboxOptions } from "./outbox/outbox.js";
export { chain, group, type Group, type Step } from "./steps.js";
export type { StreamEvent, StreamOptions } from "./stream.js";
export type { Task } from "./task.js";
export type { SubmittedTask, Testing } from "./testing/api.js";
