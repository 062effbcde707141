// Observes the promises that a workflow function creates, and builds their graph.
//
// V8 reports the promise that an `await` waits for, but not the async function that waits. That function is the innermost one that has
// started in the current microtask and is still on the stack, or else the one that the microtask has resumed.

import v8 from "node:v8";

import { detached } from "../context.js";
import { Branch, type Subscription } from "./branch.js";
import { CallStack, type Frame, keepResolveVisible } from "./call-stack.js";
import { isRestart } from "./restart.js";
import { revealSubscribing, subscribingTo } from "./subscribing.js";

/** The promises of one replay. Their rejections are known after `watch` and one further microtask. */
export class Branches {
  /** The number of steps, values and cleanups that the workflow has requested. */
  requests = 0;
  readonly #root = new Branch(undefined);
  /** A parked function must not retain the values of all its promises. */
  readonly #branches = new WeakMap<object, Branch>();
  /** The subscriptions, by the promise under which V8 reports their microtask. */
  readonly #reactions = new WeakMap<object, Subscription>();
  readonly #unwatched: Promise<unknown>[] = [];
  /** The last promise that each error has rejected. An error that is passed on rejects several. */
  readonly #rejections = new Map<unknown, Branch>();
  #settlements = 0;
  /** The branch that the current microtask has resumed. */
  #resumed = this.#root;
  /** The async functions that the current microtask has started, and that may still be on the stack. The innermost is the last. */
  readonly #started: { branch: Branch; frame: Frame }[] = [];
  #reaction: Subscription | undefined;
  /** Set while a promise subscribes to the one with which it was resolved. */
  #follower: Branch | undefined;
  /** True while the running code is not that of the workflow. */
  #isHidden = false;

  /** Returns the branch whose code is running. */
  current(): Branch {
    return this.#innermost(new CallStack(this.current));
  }

  /** Observes the promises that are created while `isOwn` returns true. Returns a function that ends the observation. */
  observe(isOwn: () => boolean): () => void {
    keepResolveVisible();
    const init = (promise: Promise<unknown>, parent: Promise<unknown> | undefined): void => {
      if (this.#isHidden || !isOwn()) return;
      if (!parent) this.#onCreated(promise, new CallStack(init));
      else if (this.#follower) this.#resume(this.#follower, promise, parent);
      else this.#onSubscribed(promise, parent, new CallStack(init));
    };
    return v8.promiseHooks.createHook({
      init,
      before: (promise) => this.#beforeMicrotask(promise),
      after: () => this.#afterMicrotask(),
      settled: (promise) => this.#onSettled(promise),
    }) as () => void;
  }

  /** Calls the workflow function from a microtask of the SDK. */
  enter(call: () => void): void {
    this.#isHidden = false;
    this.#resumed = this.#root;
    call();
  }

  /** Runs code of the SDK, whose promises appear as one branch. */
  internal<T>(run: (branch: Branch) => Promise<T>): Promise<T> {
    const branch = new Branch(this.#resumed);
    branch.isInternal = true;
    if (this.#isHidden) return run(branch);
    this.#isHidden = true;
    try {
      const promise = run(branch);
      this.#add(promise, branch);
      return promise;
    } finally {
      this.#isHidden = false;
    }
  }

  /** Records that the running code starts a task. */
  noteTask(): void {
    for (let branch: Branch | undefined = this.#resumed; branch; branch = branch.creator) {
      if (branch.startedTaskAt === this.#settlements) return;
      branch.startedTaskAt = this.#settlements;
    }
  }

  /** Returns the branch of a promise, or a placeholder if the workflow has not created it. */
  of(promise: object): Branch {
    return this.#branches.get(promise) ?? new Branch(undefined);
  }

  /** Subscribes to the new promises. This hides their rejections from Node.js, because a branch can fail long before it is awaited. */
  watch(onSettled: () => void): void {
    detached(() => {
      for (const promise of this.#unwatched.splice(0)) {
        void Promise.prototype.then.call(promise, onSettled, (error: unknown) => {
          this.#onRejected(this.of(promise), error);
          onSettled();
        });
      }
    });
  }

  /** Returns the errors that no code has received. */
  unhandledErrors(): unknown[] {
    return [...this.#rejections].flatMap(([error, last]) => (last.subscriptions.length > 0 ? [] : [error]));
  }

  #add(promise: Promise<unknown>, branch: Branch): void {
    revealSubscribing(promise);
    this.#branches.set(promise, branch);
    this.#unwatched.push(promise);
  }

  /** Returns the running branch. V8 does not report that an async function has left the stack by returning another promise. */
  #innermost(stack: CallStack): Branch {
    for (let last; (last = this.#started.at(-1)); this.#started.pop())
      if (stack.has(last.frame)) return last.branch;
    return this.#resumed;
  }

  #onCreated(promise: Promise<unknown>, stack: CallStack): void {
    // Only the start of an async function creates such a promise without a built-in function.
    const frame = stack.top;
    // An earlier call of the same function can have had the same frame.
    while (frame && (this.#started.at(-1)?.frame.depth ?? -1) >= frame.depth) this.#started.pop();
    const branch = new Branch(this.#innermost(stack));
    this.#add(promise, branch);
    if (frame) this.#started.push({ branch, frame });
  }

  #onSubscribed(promise: Promise<unknown>, parent: Promise<unknown>, stack: CallStack): void {
    const subscribing = subscribingTo(parent) ?? (stack.top ? "await" : "then");
    const current = this.#innermost(stack);
    const input = this.of(parent);
    if (subscribing !== "await") {
      const branch = new Branch(current);
      branch.isErrorHandler = subscribing === "errorHandler";
      branch.source = input.source;
      this.#add(promise, branch);
      this.#reactions.set(promise, input.subscribe(branch));
    } else if (input === current) {
      // V8 first wraps an awaited plain value in a promise, whose parent is that of the async function.
      this.#add(promise, new Branch(current));
    } else {
      this.#resume(current, promise, parent).isAwait = true;
      // The function leaves the stack. An async generator has no promise of its own, so it counts as a part of its caller.
      const last = this.#started.at(-1);
      if (last && last.frame.depth === stack.top?.depth) this.#started.pop();
    }
  }

  /** Declares that the microtask of `promise` resumes `branch` with the outcome of `parent`. */
  #resume(branch: Branch, promise: Promise<unknown>, parent: object): Subscription {
    const subscription = this.of(parent).subscribe(branch);
    this.#reactions.set(promise, subscription);
    if (!this.#branches.has(parent)) this.#unwatched.push(promise);
    return subscription;
  }

  #beforeMicrotask(promise: object): void {
    const reaction = (this.#reaction = this.#reactions.get(promise));
    this.#follower = reaction ? undefined : this.#branches.get(promise);
    const branch = reaction?.subscriber ?? this.#follower;
    this.#isHidden = branch?.isInternal ?? true;
    this.#resumed = branch ?? this.#root;
    if (!reaction) return;
    this.#reactions.delete(promise);
    reaction.requestsBefore = this.requests;
    reaction.subscriber.noteArrival(reaction.input.arrival);
  }

  #afterMicrotask(): void {
    this.#isHidden = false;
    this.#follower = this.#reaction = undefined;
    this.#resumed = this.#root;
    this.#started.length = 0;
  }

  #onSettled(promise: object): void {
    const branch = this.#branches.get(promise);
    if (!branch) return;
    branch.settledAt = this.#settlements++;
    for (const member of branch.members)
      if (member.settledAt !== undefined) branch.noteArrival(member.arrival);
    const reaction = this.#reaction;
    if (reaction?.subscriber === branch)
      reaction.hasFinishedSubscriber = reaction.requestsBefore === this.requests;
  }

  #onRejected(branch: Branch, error: unknown): void {
    if (isRestart(error)) return;
    branch.isRejected = true;
    const last = this.#rejections.get(error);
    if (!last || (last.settledAt ?? 0) < (branch.settledAt ?? 0)) this.#rejections.set(error, branch);
  }
}
