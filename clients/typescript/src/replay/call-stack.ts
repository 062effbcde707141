// Inspects the call stack. Promise hooks cannot tell the start of an async function from `new Promise`, and do not report its exit.

/** The position of a function in the stack. */
export interface Frame {
  readonly depth: number;
  /** Identifies the function by its place in the source. */
  readonly place: string;
}

export type Callee = ((...args: never[]) => unknown) | (new (...args: never[]) => unknown);

let isResolveVisible = false;

/** Prevents the optimizer from inlining `Promise.resolve`, whose promise would then appear to be that of an async function. */
export function keepResolveVisible(): void {
  if (!isResolveVisible) Reflect.set(Promise, "resolve", new Proxy(Promise.resolve, {}));
  isResolveVisible = true;
}

interface Sites {
  /** The functions that are not built in. The outermost is the first. */
  readonly callers: NodeJS.CallSite[];
  readonly isInBuiltIn: boolean;
}

/** The synchronous calls that have led to a function. They are captured on first use, because that is slow. */
export class CallStack {
  readonly #callee: (...args: never[]) => unknown;
  #sites: Sites | undefined;

  /** `callee` must be running whenever the stack is used. */
  constructor(callee: (...args: never[]) => unknown) {
    this.#callee = callee;
  }

  /** The innermost frame, unless it is that of a built-in function such as `then`. */
  get top(): Frame | undefined {
    const { callers, isInBuiltIn } = (this.#sites ??= sitesOf(this.#callee));
    const site = callers.at(-1);
    return site && !isInBuiltIn ? { depth: callers.length - 1, place: placeOf(site) } : undefined;
  }

  has({ depth, place }: Frame): boolean {
    const site = (this.#sites ??= sitesOf(this.#callee)).callers[depth];
    return site !== undefined && placeOf(site) === place;
  }
}

function sitesOf(callee: (...args: never[]) => unknown): Sites {
  const sites = captureCallSites(callee);
  // Node.js calls several promise hooks through a function of its own.
  if (sites[0]?.getFileName() === "node:internal/promise_hooks") sites.shift();
  // Whether other built-in functions have a frame can depend on the optimizer.
  const callers = sites.filter((site) => !site.isAsync() && site.getLineNumber() !== null);
  return { isInBuiltIn: callers[0] !== sites[0], callers: callers.reverse() };
}

/** Returns the calls that have led to `callee`, which must be running. The innermost is the first. */
export function captureCallSites(callee: Callee): NodeJS.CallSite[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  const trace: { stack?: unknown } = {};
  try {
    // An assignment would throw if the intrinsics are frozen.
    Reflect.set(Error, "prepareStackTrace", (_: unknown, sites: NodeJS.CallSite[]) => sites);
    Reflect.set(Error, "stackTraceLimit", Infinity);
    Error.captureStackTrace(trace, callee);
    return Array.isArray(trace.stack) ? (trace.stack as NodeJS.CallSite[]) : [];
  } finally {
    Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
    Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  }
}

function placeOf(site: NodeJS.CallSite): string {
  return `${site.getEnclosingLineNumber()}:${site.getEnclosingColumnNumber()}`;
}
