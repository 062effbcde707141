// Inspects the call stack. Promise hooks cannot tell the start of an async function from `new Promise`, and do not report its exit.

/** The position of a function in the stack. */
export interface Frame {
  readonly depth: number;
  /** Identifies the function by its place in the source. */
  readonly place: string;
}

/** The synchronous calls that have led to a function. They are captured on first use, because that is slow. */
export class CallStack {
  readonly #callee: (...args: never[]) => unknown;
  #captured: NodeJS.CallSite[] | undefined;

  /** `callee` must be running whenever the stack is used. */
  constructor(callee: (...args: never[]) => unknown) {
    this.#callee = callee;
  }

  /** The innermost frame, unless it is that of a built-in function such as `then`. */
  get top(): Frame | undefined {
    const depth = this.#sites.length - 1;
    const site = this.#sites[depth];
    return site && site.getLineNumber() !== null ? { depth, place: placeOf(site) } : undefined;
  }

  has({ depth, place }: Frame): boolean {
    const site = this.#sites[depth];
    return site !== undefined && placeOf(site) === place;
  }

  /** The outermost is the first. */
  get #sites(): NodeJS.CallSite[] {
    if (this.#captured) return this.#captured;
    const sites = capture(this.#callee);
    // Node.js calls several promise hooks through a function of its own.
    if (sites[0]?.getFileName() === "node:internal/promise_hooks") sites.shift();
    while (sites.at(-1)?.isAsync()) sites.pop();
    return (this.#captured = sites.reverse());
  }
}

function capture(callee: (...args: never[]) => unknown): NodeJS.CallSite[] {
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
