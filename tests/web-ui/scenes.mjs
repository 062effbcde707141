// What the mock tells: clusters in several situations, in the JSON of `taskd … -o json`.

const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const ZERO = "0".repeat(32);

/** Random numbers that are the same in every run. */
export function random(seed) {
  let state = seed;
  return () => {
    state = (state + 0x6d2b79f5) | 0;
    let mixed = Math.imul(state ^ (state >>> 15), 1 | state);
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed;
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
  };
}

const dice = random(7);
export const newId = () => Array.from({ length: 4 }, () => ((dice() * 2 ** 32) >>> 0).toString(16).padStart(8, "0")).join("");

/** A task that began `tries` times; each try is [node, minutes before now at its start, minutes that it took, end]. */
export function task(name, state, { ago = 1, tries = [], argv, schedule, retries = 0, output, owner = "user:ada", ...more }) {
  const now = Date.now();
  const attempts = tries.map(([node, began, took, end], index) => ({
    number: index + 1,
    node,
    incarnation: ZERO,
    token: { cluster: ZERO, epoch: 18 },
    grant: 1,
    assigned_ms: now - began * MINUTE,
    started_ms: now - began * MINUTE + 20,
    ended_ms: end ? now - (began - took) * MINUTE : null,
    end: end ?? null,
  }));
  const ended = ["succeeded", "failed", "dead", "timed_out", "lost", "cancelled"].includes(state);
  return {
    id: newId(),
    revision: 1,
    spec: {
      kind: "exec",
      payload: JSON.stringify({ argv: argv ?? name.split(" "), env: {}, cwd: null }),
      name,
      priority: 0,
      labels: {},
      retries: { max: retries, backoff_ms: 1000, backoff_ms_max: 300_000 },
      run_timeout_ms: null,
      on_lost: "requeue",
      idempotency_key: null,
      rules: null,
      origin: schedule ? { schedule, tick_ms: now - ago * MINUTE, triggered: false } : null,
      owner,
    },
    state,
    submitted_ms: now - ago * MINUTE,
    finished_ms: ended ? (attempts.at(-1)?.ended_ms ?? now) : null,
    not_before_ms: null,
    waits_for: [],
    note: null,
    attempt_count: attempts.length,
    attempts,
    progress: null,
    checkpoint: null,
    steps: { steps: [], forgotten: 0 },
    output: output ?? [],
    ...more,
  };
}

const exit = (code) => ({ exited: { code } });

export const node = (name, { state = "ready", slots = 8, used = 0, labels = {}, heard_ms = 400, ...more } = {}) => ({
  node: name,
  state,
  drain: null,
  slots,
  used,
  attempts: used,
  labels: { node: name, ...labels },
  kinds: ["exec", "noop", "sleep"],
  address: `10.0.0.${name.slice(1)}:10601`,
  heard_ms,
  ...more,
});

const member = (index, name, role = "candidate") => ({
  index,
  sequence: index,
  node: name,
  address: `10.0.0.${name.slice(1)}:10601`,
  role,
  phase: "Running",
  priority: 0,
  slots: { total: 8, free: 1 },
  version: "0.2.0",
  heard_ms: 300,
});

const idle = (unfit = null) => ({ unfit, phase: "idle", since_ms: Date.now() - 90 * HOUR, note: null, conflict: null });

function vip(service, address, { holder, order, unfit = {}, since = 90 * HOUR, nodes, ...more }) {
  const since_ms = Date.now() - since;
  const local = (name) => (name === holder ? { ...idle(), phase: "held", since_ms } : idle(unfit[name]));
  return {
    service,
    state: holder ? "held" : "down",
    vips: [{ address, interface: "storage" }],
    holder: holder ?? null,
    since_ms,
    order,
    why: "by priority",
    trouble: null,
    remedy: null,
    nodes: Object.fromEntries(nodes.map((name) => [name, local(name)])),
    ...more,
  };
}

function schedule(name, cron, last_state, { ago, next, argv, runs = 12, paused = false, failed = [] }) {
  const now = Date.now();
  const every = ago + next;
  const run = (_, at) => ({
    task: newId(),
    tick_ms: now - (ago + at * every) * MINUTE,
    triggered: false,
    state: at === 0 ? last_state : failed.includes(at) ? "failed" : "succeeded",
    ended_ms: now - (ago + at * every) * MINUTE + (2 + dice() * 3) * MINUTE,
    node: "n3",
    detail: at === 0 && last_state !== "succeeded" ? "exit 1" : "exit 0",
  });
  const ended = Array.from({ length: runs }, run);
  return {
    name,
    id: newId(),
    revision: 1,
    spec: { cron, zone: "UTC", misfire: "once", misfire_grace_ms: 60_000, overlap: "forbid", task: task(name, "queued", { argv }).spec },
    paused,
    created_ms: now - 900 * HOUR,
    last: { at_ms: now - ago * MINUTE, end: { task: newId() } },
    last_state,
    next_ms: paused ? [] : [now + next * MINUTE],
    counts: { tasks: 412, overlapped: 0, missed: 0 },
    trouble: null,
    zone_data: "2026f",
    runs: ended,
    recent: ended.map(({ state, tick_ms, ended_ms }) => ({ state, at_ms: tick_ms, took_ms: ended_ms - tick_ms })).reverse(),
  };
}

const BACKUP = `backup-volumes: 14 volumes to /mnt/backup
[ 1/14] vm-01    41.2 GiB   118 MiB/s   done
[ 2/14] vm-02    38.7 GiB   121 MiB/s   done
[ 3/14] vm-07   112.4 GiB   109 MiB/s   done
[ 4/14] vm-11    64.0 GiB
\x1b[31mrsync: [receiver] write failed on "/mnt/backup/vm-11.img": No space left on device (28)\x1b[0m
rsync error: error in file IO (code 11) at receiver.c(381) [receiver=3.2.7]
backup-volumes: vm-11 is not saved; 10 volumes were not begun
`;

function some(count) {
  const kinds = ["scrub block", "trim pool", "replicate vm", "copy vm", "snapshot vm"];
  return Array.from({ length: count }, (_, at) => {
    const ago = 3 + at * 2.3;
    const took = 0.5 + dice() * 2;
    const name = `${kinds[at % kinds.length]}-${String(400 - at).padStart(4, "0")}`;
    return task(name, "succeeded", { ago, tries: [[`n${2 + (at % 3)}`, ago, took, exit(0)]], output: [`${name}: done\n`] });
  });
}

const counts = (tasks, more = {}) => {
  const sums = { scheduled: 0, blocked: 0, queued: 0, running: 0, retrying: 0, cancelling: 0, succeeded: 0, failed: 0, cancelled: 0, timed_out: 0, lost: 0, dead: 0 };
  for (const { state } of tasks) sums[state] += 1;
  return { ...sums, ...more };
};

const status = (health, summary, more) => ({
  health,
  summary,
  remedy: null,
  notes: [],
  answered_by: "n2",
  condition: null,
  cluster: "5f0c27b1d7e94a6c8e21b3a49d70c6f2",
  level: 2,
  leader: { node: "n2", address: "10.0.0.2:10601", epoch: 18, sequence: 2, serving: true, lease_ms: 6200 },
  members: [member(1, "n2", "leader"), member(2, "n3"), member(3, "n4")],
  absent: [],
  coordination: { hosts: "10.0.0.1:2181,10.0.0.2:2181/taskd", state: "connected", for_ms: 900_000, session: "0x1", session_timeout_ms: 8000, servers: [], service: null },
  log: { bytes: 9_000_000, live_bytes: 7_400_000, budget_bytes: 67_108_864, segments: 12 },
  fences: [],
  paused: null,
  drained: {},
  access: { rules: "private", words: "full access for root and taskd, read-only access for other users" },
  ...more,
});

const all = ["n1", "n2", "n3", "n4"];
const ssd = { disk: "ssd", zone: "a" };
const hdd = { disk: "hdd", zone: "b" };
const noStorage = { n3: "is unhealthy", n4: "is unhealthy" };

const schedules = (last) => [
  schedule("backup-volumes", "10 2 * * *", last, { ago: 31, next: 1409, argv: ["backup-volumes", "--to", "/mnt/backup", "--keep", "14"], failed: [8] }),
  schedule("replicate", "5 * * * *", "succeeded", { ago: 36, next: 24, argv: ["replicate", "--all", "--to", "site-b"] }),
  schedule("renew-certificates", "0 1 * * *", "succeeded", { ago: 101, next: 1339, argv: ["renew-certificates"] }),
  schedule("scrub", "0 22 * * 0", "succeeded", { ago: 1721, next: 8359, runs: 7, argv: ["scrub", "--all"] }),
  schedule("snapshots", "*/15 * * * *", "succeeded", { ago: 11, next: 4, argv: ["snapshot", "volumes"] }),
];

/** At 3 a.m.: a node has died, another leads, and a backup found no room. */
function night() {
  const tasks = [
    task("backup-volumes", "dead", {
      ago: 31, retries: 2, schedule: "backup-volumes", argv: ["backup-volumes", "--to", "/mnt/backup", "--keep", "14"],
      tries: [["n3", 31, 7.7, exit(1)], ["n3", 23, 7.6, exit(1)], ["n4", 14.5, 7.5, exit(1)]],
      output: [BACKUP, BACKUP, BACKUP],
      why: { reason: "the task has exhausted its attempts; the last one finished with exit 1", remedy: "taskd task retry" },
    }),
    task("copy vm-31", "failed", { ago: 49.5, tries: [["n4", 49.5, 0.3, exit(23)]], output: ["copy: vm-31 is locked by restore vm-31\n"] }),
    ...["n1", "n1", "n2", "n2", "n3", "n4"].map((where, at) =>
      task(`scrub block-${String(411 + at).padStart(4, "0")}`, "running", {
        ago: 8 - at, tries: [[where, 7 - at, 0, null]], progress: { percent: 22 + at * 9, message: `${3 + at} of 16 regions` },
        output: [`scrub: block-${411 + at}\n`],
      })),
    task("replicate vm-04", "retrying", { ago: 3, retries: 5, tries: [["n3", 3, 1, exit(75)]], not_before_ms: Date.now() + 40_000, output: ["replicate: site-b is busy, exit 75\n"] }),
    ...Array.from({ length: 41 }, (_, at) => task(`scrub block-${String(500 + at).padStart(4, "0")}`, "queued", { ago: 35 - at * 0.1 })),
    ...some(90),
  ];
  const fence = Date.now() + 27_000;
  return {
    tasks,
    nodes: [
      node("n1", { state: "gone", used: 2, labels: ssd, heard_ms: 12_000 }),
      node("n2", { used: 7, labels: ssd }),
      node("n3", { used: 7, labels: hdd }),
      node("n4", { used: 6, labels: hdd }),
    ],
    vips: [
      vip("console", "10.0.0.250/24", { holder: "n3", order: ["n3", "n4", "n2", "n1"], nodes: all, unfit: { n1: "is unavailable" } }),
      vip("iscsi", "172.0.20.241/24", { holder: "n2", since: 9_000, order: ["n1", "n2"], nodes: all, unfit: { n1: "is unavailable", ...noStorage } }),
      vip("nfs", "172.0.20.242/24", { holder: "n2", order: ["n2", "n1"], nodes: all, unfit: { n1: "is unavailable", ...noStorage } }),
    ],
    schedules: schedules("dead"),
    status: () => {
      const over_in_ms = Math.max(0, fence - Date.now());
      const base = "n2 leads (epoch 18), 3 members";
      const more = { tasks: counts(tasks), members: [member(1, "n2", "leader"), member(2, "n3"), member(3, "n4")] };
      if (over_in_ms === 0) return status("healthy", `HEALTHY: ${base}`, more);
      return status("degraded", `DEGRADED: ${base}; 2 tasks on n1 are waiting for the node's fence to expire; the first will be rescheduled in ${Math.ceil(over_in_ms / 1000)} s`, {
        ...more,
        remedy: "wait, or start taskd on n1 with systemctl start taskd-node to release them sooner",
        command: { on: "n1", line: "systemctl start taskd-node" },
        absent: [{ node: "n1", address: "10.0.0.1:10601", since_ms: Date.now() - 12_000, stopped: false }],
        fences: [{ node: "n1", attempts: 2, run_again: 2, over_in_ms }],
      });
    },
    changes: [
      [9, { what: "vip", node: "n2", words: "iscsi (172.0.20.241) moved from n1 to n2" }],
      [11, { what: "leader", node: "n2", words: "n2 leads (epoch 18)" }],
      [12, { what: "node", node: "n1", state: "gone", words: "n1 left the cluster because its session expired" }],
    ],
  };
}

/** All is well. */
function calm() {
  const tasks = [task("restore vm-22", "running", { ago: 2, tries: [["n2", 2, 0, null]], output: ["restore: vm-22\n"] }), ...some(120)];
  const members = [member(1, "n1", "leader"), member(2, "n2"), member(3, "n3"), member(4, "n4")];
  return {
    tasks,
    nodes: [node("n1", { labels: ssd }), node("n2", { used: 1, labels: ssd }), node("n3", { labels: hdd }), node("n4", { labels: hdd })],
    vips: [
      vip("iscsi", "172.0.20.241/24", { holder: "n1", order: ["n1", "n2"], nodes: all, unfit: noStorage }),
      vip("nfs", "172.0.20.242/24", { holder: "n2", order: ["n2", "n1"], nodes: all, unfit: noStorage }),
    ],
    schedules: schedules("succeeded"),
    status: () => status("healthy", "HEALTHY: n1 leads (epoch 17), 4 members", { answered_by: "n1", members, leader: { node: "n1", address: "10.0.0.1:10601", epoch: 17, serving: true }, tasks: counts(tasks, { succeeded: 18_402 }) }),
    changes: [],
  };
}

/** Nobody leads, so that only what each node knows by itself is answered. */
function leaderless() {
  const since = Date.now() - 7_000;
  return {
    ...calm(),
    leaderless: true,
    status: () => status("no_leader", `NO LEADER for ${Math.round((Date.now() - since) / 1000)} s: n1 is the first candidate, but it is not responding; n2 will take over in 4.1 s`, {
      remedy: "if the problem persists, check the process, machine and network of n1", leader: null, log: null, tasks: {},
      members: [{ ...member(1, "n1"), phase: "unreachable", slots: null, heard_ms: null, note: "not responding" }, member(2, "n2"), member(3, "n3")],
    }),
  };
}

/** Nothing was ever submitted. */
const empty = () => ({
  tasks: [],
  nodes: [node("n1")],
  vips: [],
  schedules: [],
  status: () => status("healthy", "HEALTHY: n1 leads (epoch 1), 1 member", { answered_by: "n1", members: [member(1, "n1", "leader")], leader: { node: "n1", address: "127.0.0.1:10601", epoch: 1, serving: true }, tasks: counts([]) }),
  changes: [],
});

/** A hundred thousand tasks, 40 nodes and 24 services. */
function huge() {
  const names = Array.from({ length: 40 }, (_, at) => `n${at + 1}`);
  const states = [...Array(60).fill("succeeded"), ...Array(30).fill("queued"), ...Array(6).fill("cancelled"), "failed", "dead", "running", "timed_out"];
  const tasks = Array.from({ length: 100_000 }, (_, at) => {
    const state = states[at % states.length];
    const tries = ["queued", "cancelled"].includes(state) ? [] : [[names[at % 40], 1 + at / 50, 0.5, state === "running" ? null : exit(state === "succeeded" ? 0 : 1)]];
    return task(`scrub block-${String(at).padStart(6, "0")}`, state, { ago: 1 + at / 50, tries });
  });
  const sums = counts(tasks);
  return {
    tasks,
    nodes: names.map((name, at) => node(name, { used: at % 9, slots: at % 7 ? 8 : 64, labels: at % 2 ? ssd : hdd })),
    vips: Array.from({ length: 24 }, (_, at) =>
      vip(`service-${at + 1}`, `172.0.21.${at + 1}/24`, {
        holder: names[at % 12], order: names.slice(0, 12), nodes: names,
        unfit: Object.fromEntries(names.slice(12).map((name) => [name, "is unhealthy"])),
      })),
    schedules: Array.from({ length: 60 }, (_, at) => schedule(`nightly-${String(at + 1).padStart(2, "0")}`, `${at} 3 * * *`, "succeeded", { ago: at + 5, next: 1440 - at, argv: ["true"] })),
    status: () => status("healthy", "HEALTHY: n1 leads (epoch 3), 40 members", { tasks: sums, members: names.map((name, at) => member(at + 1, name, at ? "candidate" : "leader")), leader: { node: "n1", address: "10.0.0.1:10601", epoch: 3, serving: true } }),
    changes: [],
  };
}

/** Everything that can be wrong, at once. */
function trouble() {
  const { tasks, changes, vips } = night();
  const at_ms = Date.now() - 20 * MINUTE;
  const said = { by: "ada", reason: "disk replacement", at_ms };
  const blocked = "BLOCKED: n1 cannot add its addresses because 52:54:00:12:34:56 is using 172.0.20.241 on eth1";
  return {
    tasks,
    changes,
    nodes: [
      node("n1", { state: "stopping", used: 1, labels: ssd, fault: { words: "cannot write to /var/lib/taskd/runner: No space left on device", remedy: "free up disk space", since_ms: at_ms } }),
      node("n2", { used: 7, labels: ssd }),
      node("n3", { state: "draining", used: 2, labels: hdd, drain: { said, deadline_ms: Date.now() + 40 * MINUTE } }),
      node("n4", { state: "drained", labels: hdd, drain: { said, deadline_ms: null } }),
    ],
    vips: [
      { ...vips[1], state: "blocked", trouble: blocked, remedy: "find the machine with 52:54:00:12:34:56 and remove the address from it" },
      { ...vips[2], state: "taking" },
      { ...vips[0], state: "down", holder: null, trouble: "no node is eligible", remedy: "taskd vip why console" },
    ],
    schedules: schedules("succeeded").map((one, at) => (at === 1 ? { ...one, trouble: "its time zone Mars/Olympus is unknown to the leader" } : at === 2 ? { ...one, paused: true, next_ms: [] } : one)),
    status: () => status("degraded", `DEGRADED: n2 leads (epoch 5), 4 members; service iscsi: ${blocked}; n1 cannot write to /var/lib/taskd/runner: No space left on device`, {
      remedy: "find the machine with 52:54:00:12:34:56 and remove the address from it",
      findings: [
        { problem: `service iscsi: ${blocked}`, remedy: "find the machine with 52:54:00:12:34:56 and remove the address from it" },
        { problem: "n1 cannot write to /var/lib/taskd/runner: No space left on device", remedy: "on n1: run df to check the free space", command: { on: "n1", line: "df" } },
      ],
      notes: ["DRY RUN on n4: addresses are not added to any interface", "n1 and n2 run 0.2.0, n3 runs 0.1.0: upgrade n3, then `taskd cluster finish-upgrade`"],
      tasks: counts(tasks),
      paused: said,
    }),
  };
}

export const EVIL = `<img src=x onerror="document.title='owned'">`;
const LONG = "the-name-that-somebody-made-from-a-path-and-a-date-and-a-host-and-never-shortened-".repeat(3);

/** Names, labels and output that somebody wrote to confuse people or browsers. */
function strange() {
  const tries = [["n1", 2, 1, { failed: { message: EVIL } }]];
  const tasks = [
    task(EVIL, "failed", { ago: 2, tries, output: [`${EVIL}\n\u202Egnp.exe\n`], argv: ["sh", "-c", `echo '${EVIL}' && "quoted"\n`] }),
    task("\u202Egpj.yadiloh\u202C after", "failed", { ago: 3, tries: [["n1", 3, 1, exit(1)]] }),
    task(LONG, "dead", { ago: 4, tries: [["n1", 4, 1, { failed: { message: LONG } }]] }),
    task("a\nb\tc\u0000d", "queued", { ago: 5 }),
    task("${alert(1)} {{7*7}} &lt;b&gt; 🧨", "queued", { ago: 6 }),
    { ...task("", "queued", { ago: 7 }), spec: { ...task("x", "queued", {}).spec, name: null, payload: [255, 0], kind: "resize" } },
  ];
  return {
    ...empty(),
    tasks,
    role: "reader",
    nodes: [node("n1", { labels: { zone: EVIL, long: LONG } })],
    status: () => status("degraded", `DEGRADED: ${EVIL}`, { remedy: `echo '${EVIL}' helps`, command: { on: "n1", line: `echo '${EVIL}'` }, notes: [EVIL], tasks: counts(tasks) }),
    changes: [[5, { what: "task", task: tasks[0].id, state: "failed", words: `${EVIL} failed` }]],
  };
}

/** An application with two workers, and a kind that none of them runs. */
function shop() {
  const job = (kind, state, end, more) => {
    const made = task(kind, state, { tries: [["web-1-7c9e6679", 1, 0.1, end]], ...more });
    return { ...made, spec: { ...made.spec, kind, payload: '{"args":[7]}', rules: { worker: true } } };
  };
  const error = { type: "ValueError", message: EVIL, log: `INFO ${EVIL}`, traceback: `Traceback (most recent call last):\n  File "shop.py", line 7\nValueError: ${EVIL}` };
  const worker = (name, state) => ({ worker: name, principal: "token:shop", state, kinds: ["shop.charge"], kind_count: 1, slots: 8, used: 3, last_seen_ms: 400 });
  const kind = (name, workers, queued) => ({ kind: name, workers, slots: workers * 8, queued, running: workers * 3, deferred: 0 });
  return {
    ...empty(),
    tasks: [job("shop.charge", "succeeded", exit(0), { result: JSON.stringify(EVIL) }), job("shop.refund", "failed", { failed: { message: "ValueError" } }, { error })],
    workers: {
      workers: [worker("web-1-7c9e6679", "ready"), worker(`${"long-".repeat(10)}5d0c1f7e`, "unresponsive")],
      total: 2,
      kinds: [kind("shop.charge", 1, 0), kind("shop.refund", 0, 1_200)],
      oldest_result_ms: 3 * HOUR,
    },
  };
}

export const scenes = { night, calm, leaderless, trouble, empty, huge, strange, shop };
