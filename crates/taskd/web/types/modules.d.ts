// Declarations for the modules that `tsconfig.json` excludes. Its `noResolve` option makes tsc use these instead of the files.

/** A lit-html template, or its `nothing`. */
type Html = { strings: TemplateStringsArray; values: unknown[] } | symbol;

/** The parameters of a URL. Empty values are omitted. */
type Query = Record<string, string | number | null | undefined>;

/** An event whose listener is attached to an element of type `T`. */
type On<T extends Element, E extends Event = Event> = E & { target: T; currentTarget: T };

declare module "*/api.js" {
  export function now(): number;
  export function get<T>(path: string, query?: Query): Promise<T>;
  export function beginning(path: string, bytesMax: number): Promise<string>;
  export function post<T>(path: string, body?: object): Promise<T>;
  export function put<T>(path: string, json: string): Promise<T>;
  export function remove<T>(path: string): Promise<T>;
  export function part(name: string): string;
}

declare module "*/cluster.js" {
  export function hasNewFilters(): boolean;
  export function hasRecovered(task: TaskView): boolean;
  export function lastLine(task: TaskView): string | false | undefined;
  export function later(name: string): void;
  export function recentFailures(): Promise<{ failed: TaskView[]; hasMore: boolean }>;
  export function suspensionError(workflow: TaskView): string | null | undefined;
  export function pointed(selector: string): boolean;
  export function reads(name: string, read: () => Promise<unknown>): void;
  export function want(...names: string[]): void;
  export function seek(...names: string[]): void;
}

declare module "*/command.js" {
  export function quote(argv: string[]): string;
}

declare module "*/format.js" {
  export const zone: string;
  export function bytes(size: number): string;
  export function calendar(ms: number): string;
  export function clock(ms: number): string;
  export function count(number: number): string;
  export function duration(timed: Timed, now: number): string;
  export function end(how: AttemptEnd): string;
  export function firstLine(text: string): string;
  export function hour(ms: number): string;
  export function moment(ms: number): string;
  export function plural(number: number, word: string, words?: string): string;
  export function precise(ms: number): string;
  export function shorten(text: string, lengthMax: number): string;
  export function span(ms: number): string;
  export function succeeded(how: AttemptEnd): boolean;
  export function title(spec: TaskSpec, id: string): string;
  export function when(ms: number, now: number): string;
  export function withOutput(reason: string, line?: string): string;
}

declare module "*/orders.js" {
  export const orders: Record<string, (value: string) => unknown>;
  export function agreed(question: string, details: string | Html, yes: string, bad: boolean, effects?: string[], matches?: Html): Promise<boolean>;
  export function attempt(work: () => Promise<void>): Promise<void>;
  export function became(action: string, result: BulkDone, withHistory?: { send: BulkPage; filter: Query }): void;
  export function confirmed(dialog: HTMLDialogElement): Promise<boolean>;
  export function tell(words: string, more?: { bad?: boolean }): void;
}

declare module "*/output.js" {
  export function partialRemark(): Html;
  export function shownUpTo(id: string, attempt: number | undefined): number | null;
}

declare module "*/parts.js" {
  export function advice(reason: string, remedy?: string): Html;
  export function archiveLinks(by: string, name: string): Html;
  export function bar(from: number, to: number, bad: unknown, waited?: number): Html;
  export function copy(text: string, name?: string): Html;
  export function copyButton(text: string, name: string): Html;
  export function ended(task: TaskView, lastLine?: string | false): Html;
  export function factList(all: [name: string, fact: unknown][]): Html;
  export function head(...columns: (string | Html)[][]): Html;
  export function isDelayed(task: TaskView): boolean;
  export function last<T>(list: T[]): T | undefined;
  export function loading(what: string): Html;
  export function named(text: string | number | undefined): Html;
  export function nothing(why: string | Html, more?: string | Html): Html;
  export function order(action: string, value: string, label: string, owner?: string | null, job?: string | null): Html;
  export function paramList(params?: Record<string, string>, tick_ms?: number): Html;
  export function progress(progress: Progress): Html;
  export function retry(task: TaskView): Html;
  export function runNow(task: TaskView): Html;
  export function some<T>(name: string, all: T[], urgent: (one: T) => boolean): [shown: T[], more: Html];
  export function toHistory(filter: Query): string;
  export function toJob(name: string): string;
  export function toList(change: Query): string;
  export function toSchedule(name: string): string;
  export function toTask(id: string): string;
  export function toTasks(filter: Query): string;
  export function toTrends(filter: Query): string;
  export function toView(view: string, filter: Query): string;
  export function words(text: string): Html;
}

declare module "*/places.js" {
  export function slots(of: { slots: number; used: number }): Html | string;
}

declare module "*/rows.js" {
  export const found: { filter: Query; total: number | null };
}

declare module "*/schedules.js" {
  export function history(runs: { state: string; took_ms: number }[]): Html;
  export function schedules(matches?: (schedule: ScheduleView) => boolean): Html;
}

declare module "*/states.js" {
  export const BAD: string[];
  export const CAN: { retry: string[]; cancel: string[] };
  export function isFinal(name: string): boolean;
  export function sign(name: string): Html;
  export function state(name: string, word?: string | Html): Html;
}

/** A link above a list that selects a state. */
interface ListChoice {
  label: string;
  state?: string;
  workflow_state?: string;
}

/** The parts in which the lists of tasks and workflows differ. */
interface ListLayout {
  noun: string;
  choices: ListChoice[];
  fields(): Html;
  headings: Html;
  cells(row: { workflow?: { version?: number } }): Html;
  none(): Html;
}

declare module "*/tasks.js" {
  export function list(layout: ListLayout): Html;
  export function select(name: string, all: string, values: string[]): Html;
}

/** A failure group with its example, or one failed task. The flags stay fixed until the overview reorders its rows. */
interface OpenFailure {
  key: string;
  group?: FailureGroup;
  task?: TaskView;
  isSingle: boolean;
  isRetrying: boolean;
}

type ProblemSection = "open" | "retrying" | "recovered";

/** A row in a list of the overview. `task` is the target of keyboard shortcuts. */
interface ProblemRow {
  id: string;
  task?: string;
  sign: string;
  subject: Html;
  what: Html | string;
  at?: string;
  act?: Html | false;
}

/** A step with a signal. `decision` is set once this page has approved or rejected it. */
interface SignalStep {
  run: RunView;
  name: string;
  task: StepTask;
  decision?: string;
}

/** A task that a bulk action matches. */
interface Match {
  id: string;
  kind: string;
  schedule?: string;
  job?: string | null;
  preview?: string | null;
}

/** A scheduled run that a new run repeats. */
interface RepeatedRun {
  id: string;
  tick_ms?: number;
  /** The nominal date, such as 2026-12-01. */
  date?: string;
}

/** The state of a job's run form. `id` is the task ID under which `values` were last submitted. */
interface RunForm {
  initial: Record<string, string>;
  repeats?: RepeatedRun | null;
  busy: boolean;
  problem: string;
  invalid: string;
  values?: string;
  id?: string;
}

/** The data that has been read for the selected step. */
interface LoadedStep {
  name: string;
  version: string | 0 | null | undefined;
  round: number;
  from: number | undefined;
  page: StepTask[] | null;
  index: number | undefined;
  task: TaskView | null;
  why: Why | null;
}

/** The content of the charts. `select` is called with the time that the user clicks. */
interface ChartData {
  since_ms: number;
  until_ms: number;
  step_ms: number;
  points: Figures[];
  marked_ms?: number;
  select(at_ms: number): void;
}

interface Comparison {
  before: Trends;
  after: Trends;
}

/** A response to a request for trends, with the key of the request. */
type LoadedTrends = { key: string } & (
  | (Trends & { failure?: undefined; chart?: ChartData; sides?: Comparison })
  | { failure: Problem; since_ms?: undefined; chart?: undefined }
);

/** A user's session with an authenticating proxy. */
interface SsoSession {
  groups: string[];
  logout_url: string | null;
}

declare module "*/store.js" {
  export const s: {
    me: { who: string; role: string } | null;
    status: { level?: number | null; archive?: ArchiveStatus | null; maintenance?: string[]; coordination?: { ensemble?: EnsembleStatus } } | null;
    known: Partial<Record<string, number>>;
    view: string;
    filter: Record<string, string>;
    schedules: ScheduleView[] | null;
    task: { view: TaskView; steps: StepEvent[] } | null;
    try?: number | null;
    workers: WorkerList | null;
    failures: FailureList | null;
    problems: OpenFailure[] | null;
    failed: TaskView[] | null;
    hasOlderFailures: boolean;
    workflowCounts: { started: number; suspended: TaskView[]; hasMore: boolean; kinds: string[] } | null;
    finished: FinishedTasks[] | null;
    approvals: { gates: SignalStep[]; total: number } | null;
    whole: Set<string>;
    trends: LoadedTrends | null;
    jobs: OrFailure<JobList> | null;
    job: OrFailure<JobView> | null;
    form: RunForm | null;
    draft: { job: string; params: Record<string, string>; repeats?: RepeatedRun | null } | null;
    run: RunView | null;
    step: LoadedStep | null;
    outputQuery: string;
  };
  export function canStart(job: string): boolean;
  export function delegated(): boolean;
  export function draw(): void;
  export function drawNow(): void;
  export function granted(job: string, grant?: string): boolean;
  export function jobGrants(): string[];
  export function may(owner?: string, job?: string): string;
}

declare module "*/vendor/lit-html.js" {
  export const nothing: symbol;
  export function html(strings: TemplateStringsArray, ...values: unknown[]): Html;
  export function render(value: Html, container: HTMLElement): unknown;
  export function svg(strings: TemplateStringsArray, ...values: unknown[]): Html;
}

declare module "*/vendor/directives/repeat.js" {
  export function repeat<T>(items: Iterable<T>, key: (item: T) => unknown, template: (item: T) => Html): unknown;
}

declare module "*/vendor/uplot/uPlot.esm.js" {
  interface Options {
    [option: string]: unknown;
    scales: Record<string, { range(plot: uPlot, min: number, max: number): [number, number] }>;
    axes: { [option: string]: unknown; values(plot: uPlot, ticks: number[]): string[] }[];
  }

  export default class uPlot {
    static paths: { bars(options: { size: number[] }): unknown };
    constructor(options: Options, data: (number | null)[][], element: HTMLElement);
    bbox: { top: number; height: number };
    ctx: CanvasRenderingContext2D;
    cursor: { left: number };
    over: HTMLElement;
    valToPos: (value: number, scale: string, inCanvasPixels: boolean) => number;
    destroy(): void;
    posToVal(position: number, scale: string): number;
    setSize(size: { width: number; height: number }): void;
  }
}
