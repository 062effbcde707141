// Reveals how code subscribes to a promise. `await` calls no method of the promise, which tells it from `then` at a fraction of the
// cost of a stack trace. `Promise.prototype` stays unchanged, so other promises are not affected.

/** `errorHandler` stands for `catch` and `finally`. */
export type Subscribing = "await" | "then" | "errorHandler";

let current: Subscribing = "await";

const PROTOTYPE = Object.create(Promise.prototype, {
  then: method("then", "then"),
  catch: method("catch", "errorHandler"),
  finally: method("finally", "errorHandler"),
}) as object;

/** Makes the subscriptions to a plain promise known to `subscribingTo`. */
export function revealSubscribing(promise: Promise<unknown>): void {
  if (Object.getPrototypeOf(promise) === Promise.prototype) Object.setPrototypeOf(promise, PROTOTYPE);
}

/** Returns the way in which the running code subscribes to a promise, if that is known. */
export function subscribingTo(promise: Promise<unknown>): Subscribing | undefined {
  return Object.getPrototypeOf(promise) === PROTOTYPE ? current : undefined;
}

function method(name: "then" | "catch" | "finally", subscribing: Subscribing): PropertyDescriptor {
  function value(this: unknown, ...args: unknown[]): unknown {
    const outer = current;
    // `catch` and `finally` call `then`.
    if (outer === "await") current = subscribing;
    try {
      return Reflect.apply(Promise.prototype[name], this, args);
    } finally {
      current = outer;
    }
  }
  return { value, writable: true, configurable: true };
}
