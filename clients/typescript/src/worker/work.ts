// Identifies the attempt that the running code belongs to.

import type { Start } from "../protocol.js";
import type { Runtime } from "../runtime.js";

/** A start that a handler process has admitted. A connection can keep it current long after its attempt. */
export interface Work extends Start {
  ticket?: number;
  hasEnded?: boolean;
}

/** The way in which a handler finished. Each value requires more evidence that its work has stopped than the previous one. */
export type Finish = "returned" | "threw" | "stopped";

let source: Runtime | undefined;

/** Uses the app's asynchronous context, because a second one would slow down every promise. */
export function followContext(runtime: Runtime): void {
  source = runtime;
}

/** Returns false while the app is starting. */
export function isFollowing(): boolean {
  return source !== undefined;
}

export function currentWork(): Work | undefined {
  return source?.current?.();
}

/** Replaces a method. `call` runs the original. */
export function wrap<T extends object>(
  prototype: T,
  method: string | symbol,
  wrapper: (target: T, call: () => unknown, args: unknown[]) => unknown,
): void {
  const original = Reflect.get(prototype, method) as (...args: unknown[]) => unknown;
  Reflect.set(prototype, method, function (this: T, ...args: unknown[]): unknown {
    return wrapper(this, () => Reflect.apply(original, this, args), args);
  });
}

/** Calls `observer` before each call of a method. */
export function observe(owner: object, method: string, observer: (argument: unknown) => void): void {
  const original = Reflect.get(owner, method) as (...args: unknown[]) => unknown;
  Reflect.set(owner, method, function (this: unknown, ...args: unknown[]): unknown {
    observer(args[0]);
    return Reflect.apply(original, this, args);
  });
}
