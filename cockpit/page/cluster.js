// SPDX-License-Identifier: MIT OR Apache-2.0

// What the page knows of the cluster, or of the single server. Each method is polled by itself, so one that waits for a silent node
// delays no other.

import { call, messageOf } from "./ssid.js";

/** Pause between two calls of each method, in milliseconds. */
export const PAUSES = {
    Nodes: 3000, Loads: 3000, RebootStatus: 3000, Status: 5000, Ps: 5000, Usage: 5000, Images: 5000, Volumes: 10_000,
    Kernels: 30_000, LastBoot: 30_000,
};
const RETRY_MS = 5000;
/** For how long loads are kept. ssid knows only the latest. */
export const HISTORY_MS = 300_000;
/** After this time without a reply, the last one no longer counts. */
const STALE_MS = 20_000;
/** Further users are shown by their UID. */
const MAX_USERS = 1000;

export const cluster = {
    isAdministrator: false,
    /** Whether Cockpit's administrative access is on. */
    isRoot: false,
    /** @type {boolean | undefined} Whether this machine is in no cluster. Unknown until ssid has answered. */
    isAlone: undefined,
    /** @type {LocalProcess[] | undefined} Those of a single server, the largest first. */
    processes: undefined,
    /** @type {Partial<Replies>} The last reply of each method, unless it has failed since. */
    replies: {},
    /** @type {Map<string, string>} Why methods have failed. */
    errors: new Map(),
    /** @type {{at: number, nodes: NodeLoad[]}[]} */
    history: [],
};

/** @type {Set<() => void>} Functions that draw a part of the page. */
export const views = new Set();
let frame = 0;

export function redraw() {
    cancelAnimationFrame(frame);
    frame = requestAnimationFrame(() => views.forEach(draw => draw()));
}

export const nodes = () => cluster.replies.Nodes?.nodes ?? [];

/** @param {number} id */
export const nodeName = id => nodes().find(node => node.id === id)?.name ?? `n${id}`;

/** @param {ClusterNode} node */
export const isSilent = node => ["silent", "dead"].includes(node.state) ||
    Boolean(cluster.replies.Status?.problems.some(p => p.kind === "no-answer" && p.node === node.id));

/** @param {ClusterNode} node */
export const isUp = node => ["self", "up"].includes(node.state) && !isSilent(node);

/** @type {Map<number, string>} */
const users = new Map();
let lookups = Promise.resolve();

/**
 * The name of a user, or the UID while that is looked up.
 * @param {number} uid
 */
export function userName(uid) {
    if (!users.has(uid) && users.size < MAX_USERS) {
        users.set(uid, String(uid));
        lookups = lookups.then(() => cockpit.spawn(["getent", "passwd", "--", String(uid)])).then(line => {
            users.set(uid, line.split(":")[0]);
            redraw();
        }, () => { /* This machine has no such user. */ });
    }
    return users.get(uid) ?? String(uid);
}

/** @type {Map<string, (value?: unknown) => void>} */
const sleepers = new Map();

/** Ends the pause of each poll. */
export const refresh = () => sleepers.forEach(wake => wake());

/**
 * Lists the processes of people on a single server, for which ssid has no method. Only an administrator gets those of others.
 * No timer calls this, because a park would take the `ps` that runs at that moment for a program.
 */
export async function listProcesses() {
    if (!cluster.isAlone || cockpit.hidden) return;
    const words = ["ps", cluster.isAdministrator ? "ax" : "x", "--cols=400", "--sort=-rss", "-o", "pid=,uid=,rss=,slice:64=,args="];
    const ps = cockpit.spawn(words, { superuser: "try", err: "message" });
    const timer = setTimeout(() => ps.close("timeout"), STALE_MS);
    try {
        cluster.processes = [...(await ps).matchAll(/^ *(\d+) +(\d+) +(\d+) +(\S+) +([^\n]*)/gm)].flatMap(([, pid, uid, kib, slice, command]) =>
            (isPerson(Number(uid)) || slice.startsWith("user-")) && command !== words.join(" ")
                ? { pid: Number(pid), uid: Number(uid), bytes: Number(kib) * 1024, command } : []);
        cluster.errors.delete("ps");
    } catch (error) {
        cluster.processes = undefined;
        cluster.errors.set("ps", `The processes cannot be listed: ${messageOf(error)}`);
    }
    clearTimeout(timer);
    redraw();
}

/**
 * The gap has systemd's dynamic users, and nobody.
 * @param {number} uid
 */
const isPerson = uid => uid >= 1000 && (uid < 61_184 || uid > 65_534);

/** @param {boolean} isAlone */
function setAlone(isAlone) {
    if (cluster.isAlone === isAlone) return;
    cluster.isAlone = isAlone;
    cluster.errors.clear();
    listProcesses();
    refresh();
}

/** @param {keyof PAUSES} method */
function isWanted(method) {
    if (method === "Nodes") return true;
    if (cluster.isAlone === undefined || cockpit.hidden && method !== "Loads") return false;
    return method === "Images" || cluster.isAlone === (method === "LastBoot");
}

/** @param {keyof PAUSES} method */
async function update(method) {
    /** @param {unknown} error */
    const fail = error => {
        delete cluster.replies[method];
        if (error instanceof Error && error.cause === "no-cluster") {
            cluster.errors.delete(method);
            setAlone(true);
        } else if (isWanted(method)) {
            cluster.errors.set(method, messageOf(error));
        }
        redraw();
    };
    const timer = setTimeout(fail, STALE_MS, "ssid is slow to answer on this machine.");
    try {
        Object.assign(cluster.replies, { [method]: await call(method) });
        cluster.errors.delete(method);
        if (method === "Nodes") setAlone(false);
        if (method === "Loads") recordLoads();
        redraw();
    } catch (error) {
        fail(error);
    }
    clearTimeout(timer);
}

function recordLoads() {
    const at = performance.now();
    const up = nodes().filter(isUp).map(node => node.id);
    cluster.history = cluster.history.filter(sample => at - sample.at < HISTORY_MS);
    cluster.history.push({ at, nodes: cluster.replies.Loads?.nodes.filter(load => up.includes(load.node)) ?? [] });
}

/** Keeps `cluster` up to date. While the page is hidden, it only follows the load, for which no other node is asked. */
export function watch() {
    cockpit.addEventListener("visibilitychange", refresh);
    cockpit.addEventListener("visibilitychange", listProcesses);
    /** @type {(keyof PAUSES)[]} */ (Object.keys(PAUSES)).forEach(async method => {
        for (;;) {
            if (isWanted(method)) await update(method);
            await new Promise(wake => {
                sleepers.set(method, wake);
                setTimeout(wake, cluster.errors.has(method) ? RETRY_MS : PAUSES[method]);
            });
        }
    });
}
