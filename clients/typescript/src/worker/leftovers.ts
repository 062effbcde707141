// Finds what an isolated attempt leaves running, which could crash or block the next attempt in the process.

import { createHook } from "node:async_hooks";
import { Socket } from "node:net";
import { promiseHooks } from "node:v8";

const CHECK_MS = 20;
/** The time that leftovers have to finish before the process is replaced. */
const FINISH_MS = 1000;

const NETWORK_REQUEST = /^(GET\w+REQ|QUERY|\w+CONNECT)WRAP$/;
const SOCKET = /^(TCP|PIPE)WRAP$/;

interface Resource {
  /** Returns `undefined` for a handle that is closed. */
  hasRef?(): boolean | undefined;
  /** True for a timer that has fired or was cleared. */
  _destroyed?: boolean;
}

let onWrite: ((socket: Socket) => void) | undefined;
const { write } = Socket.prototype;
Socket.prototype.write = function (this: Socket, ...args: unknown[]): boolean {
  onWrite?.(this);
  return Reflect.apply(write, this, args) as boolean;
};

/** Observes the whole process from its construction on, because libraries can lose the asynchronous context. */
export class Leftovers {
  readonly #resources = new Map<number, { type: string; resource: Resource }>();
  /** The number of `await` expressions and `then` callbacks that are still waiting. */
  #waiting = 0;
  /** The value of `bytesRead` at the last write to each socket. While it is unchanged, a callback may await a response. */
  readonly #requests = new Map<Socket, number>();
  readonly #stop: () => void;

  constructor() {
    // This also opens the streams, which would otherwise count as leftovers of their first user.
    const output: Socket[] = [process.stdout, process.stderr];
    onWrite = (socket) => {
      if (output.includes(socket)) return;
      if (!this.#requests.has(socket))
        for (const other of this.#requests.keys()) if (other.destroyed) this.#requests.delete(other);
      this.#requests.set(socket, socket.bytesRead);
    };
    const hook = createHook({
      init: (id, type, _trigger, resource: Resource) => {
        if (type === "Timeout" ? !isConnectionTimer() : "hasRef" in resource || NETWORK_REQUEST.test(type))
          this.#resources.set(id, { type, resource });
      },
      destroy: (id) => this.#resources.delete(id),
    }).enable();
    const continuations = new WeakSet<Promise<unknown>>();
    const stopPromiseHook = promiseHooks.createHook({
      init: (promise, parent: Promise<unknown> | undefined) => {
        if (!parent) return;
        continuations.add(promise);
        this.#waiting++;
      },
      settled: (promise) => {
        if (continuations.delete(promise)) this.#waiting--;
      },
    });
    this.#stop = () => {
      onWrite = undefined;
      hook.disable();
      stopPromiseHook();
    };
  }

  /** Reports a leftover that does not finish in time, or `undefined`. A promise for the result would itself be a leftover. */
  check(usesThreads: () => boolean, report: (leftover: string | undefined) => void): void {
    const deadline = performance.now() + FINISH_MS;
    const poll = (): void => {
      const leftover = usesThreads() ? "thread" : this.#find(timer);
      if (leftover && performance.now() < deadline) {
        timer = setTimeout(poll, CHECK_MS);
      } else {
        this.#stop();
        report(leftover);
      }
    };
    let timer: Resource = setImmediate(poll);
  }

  #find(ownTimer: Resource): string | undefined {
    for (const { type, resource } of this.#resources.values()) {
      if (resource === ownTimer || resource._destroyed) continue;
      const isReferenced = resource.hasRef ? resource.hasRef() : true;
      // HTTP clients unreference their idle connections.
      if (SOCKET.test(type) ? isReferenced : isReferenced !== undefined) return type;
    }
    for (const [socket, bytesRead] of this.#requests)
      if (!socket.destroyed && socket.bytesRead === bytesRead) return "request";
    return this.#waiting > 0 ? "Promise" : undefined;
  }
}

/** Returns true if Node.js is creating the timer for a socket or for `fetch`. The socket shows whether it is still in use. */
function isConnectionTimer(): boolean {
  // The first lines are the message, this function and the hook.
  const frames = String(new Error().stack).split("\n").slice(3);
  const caller = frames.find((frame) => !/node:(internal\/)?(async_hooks|timers):/.test(frame));
  return /node:(net:|internal\/(deps\/undici|stream_base_commons))/.test(caller ?? "");
}
