// The graph of the promises of one replay. An edge leads from a promise to the code that waits for it.

/** A `then` or an `await` on a promise, or its membership in a combinator such as `Promise.all`. */
export interface Subscription {
  readonly input: Branch;
  readonly subscriber: Branch;
  /** True if the subscriber is a race that another member has won. */
  isLost?: boolean;
  /** True if the subscriber is a combinator, which runs no code of the workflow. */
  isMembership?: boolean;
  /** True for an `await`, after which the subscriber has further code to run. */
  isAwait?: boolean;
  /** The number of requests that the workflow had made when the subscriber received the outcome. */
  requestsBefore?: number;
  /** True if the subscriber then finished immediately, without a request. */
  hasFinishedSubscriber?: boolean;
}

/** A promise, together with the async function or the callback that settles it. */
export class Branch {
  /** The branch whose code has created the promise. */
  readonly creator: Branch | undefined;
  readonly subscriptions: Subscription[] = [];
  /** True for the result of `catch` or `finally`. */
  isErrorHandler = false;
  /** True if the SDK's code settles the promise. */
  isInternal = false;
  /** The members of `Promise.all` or `Promise.allSettled`. */
  members: readonly Branch[] = [];
  /** The step whose result the promise is, or is derived from through `then`. */
  source: string | undefined;
  /** The position of the latest event that the branch has waited for. */
  arrival: number | undefined;
  /** The position in the order in which the promises settled. */
  settledAt: number | undefined;
  isRejected = false;
  /** True for a member of a race that is fulfilled with a value other than `undefined`. */
  hasResult = false;
  /** True for a losing member of a race that has requested a task too late to start it. */
  hasWithheldTask = false;
  /** The number of promises that had settled when the branch, or one that it has created, last started a task. */
  startedTaskAt = 0;

  constructor(creator: Branch | undefined) {
    this.creator = creator;
  }

  subscribe(subscriber: Branch): Subscription {
    const subscription = { input: this, subscriber };
    this.subscriptions.push(subscription);
    return subscription;
  }

  noteArrival(arrival: number | undefined): void {
    if (arrival !== undefined) this.arrival = Math.max(this.arrival ?? arrival, arrival);
  }

  /** True if code waits for the result. Handling only errors does not count. */
  get hasSubscriber(): boolean {
    return this.subscriptions.some(wantsResult);
  }

  /** True if only races that it has lost wait for the branch, directly or indirectly. Without a subscriber, it is part of its creator. */
  get isLoser(): boolean {
    return this.#losingMembers() !== undefined;
  }

  /** Returns the members of races at which the outcome of a loser ends. The list is empty for any other branch. */
  losingMembers(): Branch[] {
    return this.#losingMembers() ?? [];
  }

  /** Returns true if `other` waits for this branch, directly or indirectly. */
  leadsTo(other: Branch): boolean {
    return this.dependents().has(other);
  }

  /** Returns the unfinished async functions and callbacks of the workflow that wait for this branch, directly or indirectly. */
  blockedCode(): Branch[] {
    const reached = new Set<Branch>([this]);
    for (const branch of reached)
      for (const { subscriber, isLost } of branch.subscriptions.filter(wantsResult))
        if (!isLost && subscriber.settledAt === undefined) reached.add(subscriber);
    return [...reached].filter(({ isInternal }) => !isInternal);
  }

  /** Returns true if code has started a task after it received the outcome of this branch. */
  hasCausedTask(): boolean {
    const { settledAt = Infinity } = this;
    return [...this.dependents()].some(({ startedTaskAt }) => startedTaskAt > settledAt);
  }

  /** Returns the number of requests that preceded the first code that has received the outcome and did not merely rethrow it. */
  requestsBeforeHandling(): number {
    let earliest = Infinity;
    const reached = new Set<Branch>([this]);
    for (const branch of reached) {
      for (const subscription of branch.subscriptions) {
        const { subscriber, isLost, isMembership, hasFinishedSubscriber, requestsBefore } = subscription;
        if (isLost) continue;
        if (isMembership || (hasFinishedSubscriber && subscriber.isRejected)) reached.add(subscriber);
        else earliest = Math.min(earliest, requestsBefore ?? Infinity);
      }
    }
    return earliest;
  }

  /** Returns this branch and all that wait for it. */
  dependents(): Set<Branch> {
    const reached = new Set<Branch>([this]);
    for (const branch of reached)
      for (const { subscriber, isLost } of branch.subscriptions) if (!isLost) reached.add(subscriber);
    return reached;
  }

  /** Returns `undefined` unless the branch is a loser. */
  #losingMembers(): Branch[] | undefined {
    const members: Branch[] = [];
    const reached = new Set<Branch>([this]);
    for (const branch of reached) {
      const subscriptions = branch.subscriptions.filter(wantsResult);
      for (const { subscriber, isLost } of subscriptions) if (!isLost) reached.add(subscriber);
      if (subscriptions.length === 0) {
        if (!branch.creator) return undefined;
        reached.add(branch.creator);
      } else if (subscriptions.every(({ isLost }) => isLost)) {
        members.push(branch);
      }
    }
    return members;
  }
}

function wantsResult({ subscriber }: Subscription): boolean {
  return !subscriber.isErrorHandler || subscriber.hasSubscriber;
}
