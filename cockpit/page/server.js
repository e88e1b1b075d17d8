// SPDX-License-Identifier: MIT OR Apache-2.0

// The reboot of a single server: what it would cost, its progress, and what the last one has done.

import { cluster, redraw, userName } from "./cluster.js";
import { Dialog } from "./dialog.js";
import { badge, byId, cell, fill, h, notice, size, table, time } from "./dom.js";
import { call } from "./ssid.js";

/** So many harms of one user are shown. All are counted. */
const MAX_SHOWN = 20;
/** @type {[fate: string, tone: Tone, before: string, after: string][]} The fates that are harms, the worst first. */
const HARMS = [["lost", "bad", "would end", "ended"], ["waits", "bad", "would wait", "waits"], ["warning", "warning", "warning", "warning"]];

/**
 * For each user, the number of programs that are kept, and the harms. Users with harms come first.
 * @param {BootItem[]} items
 * @param {"before" | "after"} when
 */
function byUser(items, when) {
    const users = [...new Set(items.map(item => item.uid ?? null))].map(uid => {
        const own = items.filter(item => (item.uid ?? null) === uid);
        const harms = HARMS.flatMap(([fate, tone, before, after]) => own.filter(item => item.fate === fate).map(item =>
            h("div", {}, badge(tone, { before, after }[when]), item.pid ? ` ${item.pid} ` : " ", item.text)));
        return { name: uid === null ? "this machine" : userName(uid), kept: own.length - harms.length, harms };
    });
    users.sort((a, b) => b.harms.length - a.harms.length);
    const rows = users.map(({ name, kept, harms }) => h("tr", {}, h("th", { scope: "row" }, name), cell(String(kept)),
        cell(...harms.slice(0, MAX_SHOWN), harms.length > MAX_SHOWN && `and ${harms.length - MAX_SHOWN} more`)));
    return rows.length > 0 && table(["User", when === "before" ? "Would survive" : "Survived", "Harm"], h("tbody", {}, ...rows));
}

/**
 * The warning that a job is ended, from the name of its first process on. The badge has the verb.
 * @type {(warning: string, pid: number) => string}
 */
const withoutVerb = (warning, pid) => warning.replace(new RegExp(`^.*? ${pid} `), "");

/** @type {(program: DrainedProgram) => BootItem} */
const itemOf = ({ uid, pid, comm, to, why, reason }) =>
    ({ uid, pid, fate: to ? "resumed" : reason === "starts-anew" ? "warning" : "lost", text: `${comm}: ${why}` });

/**
 * Tells a user whether one of his programs would survive.
 * @param {LocalProcess} process
 */
export function checkSurvival({ pid }) {
    const dialog = new Dialog(`Would ${pid} survive a reboot?`);
    dialog.run(async () => {
        dialog.say("info", "Making a dry run…");
        const { survives, programs, warnings } = await call("WhyReboot", { pid });
        const harms = [...programs.filter(p => !p.to).map(p => `${p.pid} ${itemOf(p).text}`), ...warnings];
        const verdict = survives ? "It would survive a planned reboot" : "It, or a program that belongs to it, would not survive";
        dialog.say(!survives ? "bad" : harms.length ? "warning" : "good", `${[verdict, ...harms].join("; ")}.`);
    });
}

/** Does what `ssictl reboot` does at a terminal. That command checks again, and gives up at a worse kind of harm than was accepted. */
export function planServerReboot() {
    /** @type {BootItem[]} */
    const items = [];
    const report = h("div", { className: "scroll", tabIndex: 0 });
    const dialog = new Dialog("Reboot", h("p", {}, "The programs of users are parked on the disk, and resume after the boot."), report);
    /** @type {string[]} */
    const notes = [];
    let isStarted = false;
    dialog.show(() => fill(report, ...(isStarted ? progress() : [byUser(items, "before"), ...notes.map(text => notice("info", text))])));

    // Only the caller of `Drain` hears of its progress, but each image is listed when it is complete.
    function progress() {
        const kept = new Set(items.filter(item => item.fate === "resumed").map(item => item.pid));
        const saved = cluster.replies.Images?.images.filter(image => image.kind === "parked" && kept.has(image.pid)) ?? [];
        return [h("progress", { ariaLabel: "Progress", value: saved.length, max: kept.size || 1 }),
            h("p", {}, `Images on the disk: ${saved.length}, with ${size(saved.reduce((sum, image) => sum + image.bytes, 0))}`)];
    }

    /** @param {string[]} options */
    async function start(options) {
        isStarted = true;
        redraw();
        dialog.say("info", "Parking the programs. This goes on if you close the dialog.");
        try {
            await cockpit.spawn(["ssictl", "reboot", ...options], { superuser: "require", err: "message" });
        } catch (error) {
            // The shutdown may end the command, or the login.
            const { exit_signal, problem, message } = /** @type {SpawnError} */ (error);
            if (exit_signal || problem === "disconnected" || problem === "terminated") {
                return dialog.say("info", "The login is ending, as it does at a reboot. Log in again to see the outcome.");
            }
            items.length = notes.length = 0;
            isStarted = false;
            dialog.offer("Check again", check);
            throw new Error(message.trim().replaceAll("\n", "; "));
        }
        dialog.say("good", "The machine is rebooting. Log in again afterwards.");
    }

    async function check() {
        dialog.say("info", "Making a dry run. Nothing is parked yet.");
        await call("Drain", { dry_run: true, park: true, until_boot: true, end_unmovable: true }, {
            signal: dialog.signal,
            each({ program, warning, note, uid, ends }) {
                if (program) items.push(itemOf(program));
                if (warning) items.push({ uid, pid: ends, fate: ends ? "lost" : "warning", text: ends ? withoutVerb(warning, ends) : warning });
                if (note) notes.push(note);
                redraw();
            },
        });
        const { kernel } = await call("LastBoot");
        if (kernel?.obstacle) items.push({ fate: "waits", text: `all that is parked, because ${kernel.obstacle}; ${kernel.remedy}` });
        redraw();
        const worst = HARMS.find(([fate]) => items.some(item => item.fate === fate));
        const verdict = worst ? "Dry run: the reboot would do harm." : "Dry run: nothing would be lost.";
        dialog.say(worst?.[1] ?? "good", cluster.isRoot ? verdict : `${verdict} The reboot needs administrative access.`);
        const options = worst ? ["--accept", worst[0] === "warning" ? "warnings" : "losses"] : [];
        if (cluster.isRoot) dialog.offer(worst ? "Reboot anyway" : "Reboot now", () => start(options));
    }

    dialog.run(check);
}

export function drawServer() {
    const { kernel, items, stopped_ms } = cluster.replies.LastBoot ?? { items: [] };
    byId("reboot-server").hidden = !cluster.isAdministrator;
    fill(byId("kernel"), kernel && h("p", {}, `Linux ${kernel.running} `, !kernel.needs_reboot && badge("good", "needs no reboot")),
        kernel?.needs_reboot && notice("info", `A reboot is due: ${kernel.needs_reboot}`),
        kernel?.obstacle && notice("bad", `Do not reboot: ${kernel.obstacle}; ${kernel.remedy}`));
    byId("last-boot").hidden = !items.length;
    fill(byId("last-boot-time"), stopped_ms ? time(stopped_ms) : null);
    fill(byId("last-boot-items"), byUser(items, "after"));
}
