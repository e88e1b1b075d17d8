// SPDX-License-Identifier: MIT OR Apache-2.0

// The table of processes, a page at a time, and the dialog that moves one.

import { cluster, isUp, listProcesses, nodeName, nodes, redraw, userName } from "./cluster.js";
import { Dialog, latestOnly } from "./dialog.js";
import { action, badge, byId, cell, fill, h, notice, numberCell, size } from "./dom.js";
import { checkSurvival } from "./server.js";
import { call } from "./ssid.js";

const PAGE = 20;

const search = /** @type {HTMLInputElement} */ (byId("search"));
const where = /** @type {HTMLSelectElement} */ (byId("where"));
let page = 0;

/** @param {number} to */
function turn(to) {
    page = to;
    redraw();
}

search.oninput = where.onchange = () => turn(0);
byId("list").onclick = listProcesses;
byId("previous").onclick = () => turn(page - 1);
byId("next").onclick = () => turn(page + 1);

/** @param {Process} process */
function move({ pid, comm }) {
    const from = cluster.replies.Ps?.processes.find(p => p.pid === pid)?.node;
    const targets = nodes().filter(node => isUp(node) && !node.cordoned && node.id !== from);
    const target = h("select", { autofocus: true }, ...targets.map(node => h("option", { value: String(node.id) }, node.name)));
    const dialog = new Dialog(`Move ${comm} (${pid})`, h("label", {}, "With its child processes, to", target));
    const latest = latestOnly();

    async function check() {
        if (!target.value) throw new Error("No other node takes programs now.");
        dialog.say("info", "Checking whether it can move…");
        const { note } = await latest(call("Why", { pid, to: target.value }));
        dialog.say(note ? "warning" : "good", `It can move to ${nodeName(Number(target.value))}${note ? `: ${note}` : "."}`);
        dialog.offer("Move", migrate);
    }

    async function migrate() {
        target.disabled = true;
        dialog.say("info", "Moving…");
        await call("Migrate", { pid, to: target.value }, {
            signal: dialog.signal,
            each({ phase, migration }) {
                if (phase) dialog.say("info", `Moving: ${phase}…`);
                if (migration) dialog.say("good", `It runs on ${nodeName(migration.to)} now.`);
            },
        }).catch(error => {
            target.disabled = false;
            throw error;
        });
    }

    target.onchange = () => dialog.run(check);
    dialog.run(check);
}

/**
 * @param {Process} p
 * @param {ProcessUsage | undefined} usage
 */
function row(p, usage) {
    const isTied = p.node !== p.home && !p.lives_without_home;
    return h("tr", { id: `process-${p.pid}` },
        h("th", { scope: "row" }, p.comm),
        numberCell(p.pid),
        cell(nodeName(p.node), " ", p.state === "moving" && badge("info", "moving")),
        cell(nodeName(p.home), " ", isTied && badge("warning", "still needed")),
        numberCell(usage ? `${Math.round(usage.ran_10s * 100)} %` : "–"),
        numberCell(p.threads),
        h("td", { className: "actions" }, action("Move", `${p.comm} (${p.pid})`, () => move(p))));
}

/** @param {LocalProcess} p */
const localRow = p => h("tr", { id: `process-${p.pid}` },
    h("th", { scope: "row", className: "command", title: p.command }, p.command),
    numberCell(p.pid),
    cell(userName(p.uid)),
    numberCell(size(p.bytes)),
    h("td", { className: "actions" }, action("Check", `whether ${p.pid} would survive`, () => checkSurvival(p))));

export function drawPrograms() {
    const word = search.value.trim().toLowerCase();
    if (cluster.isAlone) {
        /** @param {LocalProcess} p */
        const fits = p => p.command.toLowerCase().includes(word) || String(p.pid).startsWith(word) || userName(p.uid).toLowerCase().startsWith(word);
        return drawPage(cluster.processes?.filter(fits), localRow);
    }
    const { processes, missing, incomplete } = cluster.replies.Ps ?? { processes: [], missing: [], incomplete: [] };
    fill(where, h("option", { value: "" }, "All nodes"),
        ...nodes().map(node => h("option", { id: `on-${node.id}`, value: String(node.id) }, node.name)));
    fill(byId("unlisted"),
        missing.length > 0 && notice("warning", `No answer from ${missing.map(nodeName).join(", ")}: programs there may be missing.`),
        incomplete.length > 0 && notice("warning", `There are too many processes on ${incomplete.map(nodeName).join(", ")} to list all.`));

    const found = processes.filter(p => (!where.value || p.node === Number(where.value)) &&
        (p.comm.toLowerCase().includes(word) || String(p.pid).startsWith(word)));
    const usage = new Map(cluster.replies.Usage?.processes.map(u => [u.pid, u]));
    // Those that have moved come first, then the busy ones. Coarse steps keep the rows from jumping.
    /** @param {Process} p */
    const rank = p => (p.node === p.home ? 0 : 1e6) + Math.round((usage.get(p.pid)?.ran_60s ?? 0) * 4);
    found.sort((a, b) => rank(b) - rank(a) || a.pid - b.pid);
    drawPage(cluster.replies.Ps && found, p => row(p, usage.get(p.pid)));
}

/**
 * @template P
 * @param {P[] | undefined} processes Undefined while they are unknown.
 * @param {(process: P) => HTMLElement} rowOf
 */
function drawPage(processes, rowOf) {
    const found = processes ?? [];
    const last = Math.max(0, Math.ceil(found.length / PAGE) - 1);
    page = Math.max(0, Math.min(page, last));
    const shown = found.slice(page * PAGE, (page + 1) * PAGE);
    fill(byId("programs"), ...shown.map(rowOf));
    const range = found.length ? `${page * PAGE + 1}–${page * PAGE + shown.length} of ${found.length}` : "None found";
    fill(byId("range"), processes && range);
    // A button that is really disabled would lose the focus.
    byId("previous").ariaDisabled = String(page === 0);
    byId("next").ariaDisabled = String(page === last);
}
