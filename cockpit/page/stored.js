// SPDX-License-Identifier: MIT OR Apache-2.0

// The tables of what is on disks: stored programs, and volumes.

import { cluster, listProcesses, nodeName, userName } from "./cluster.js";
import { Dialog } from "./dialog.js";
import { action, badge, byId, cell, fill, h, numberCell, size, time } from "./dom.js";
import { call } from "./ssid.js";

/** So many images are shown. */
const MAX_SHOWN = 200;
/** The kinds of images whose programs do not run. */
const STOPPED = ["parked", "suspended"];

/** @param {StoredImage} image */
function resume({ id, comm, pid }) {
    const dialog = new Dialog(`Resume ${comm} (${pid})`);
    dialog.run(async () => {
        dialog.say("info", "Resuming…");
        const { image } = await call("Restart", { image: id, once: true });
        dialog.say(image?.notes.length ? "warning" : "good", `${["It runs again", ...image?.notes ?? []].join("; ")}.`);
        listProcesses();
    });
}

/** @param {StoredImage} image */
const imageRow = image => h("tr", { id: `image-${image.id}-${image.node}` },
    h("th", { scope: "row" }, image.comm),
    numberCell(image.pid),
    cell(userName(image.uid)),
    cell(badge(STOPPED.includes(image.kind) ? "warning" : "quiet", image.kind), image.node ? ` on ${nodeName(image.node)}` : null,
        ...image.notes.map(note => h("small", {}, note))),
    numberCell(size(image.bytes)),
    cell(image.made_ms ? time(image.made_ms) : "–"),
    h("td", { className: "actions" }, STOPPED.includes(image.kind) && action("Resume", `${image.comm} (${image.pid})`, () => resume(image))));

export function drawImages() {
    // Each program that has resumed leaves an image that expires, so a reboot would fill the table with those.
    const images = cluster.replies.Images?.images.filter(image => image.kind !== "files" && !image.expires_ms) ?? [];
    images.sort((a, b) => STOPPED.indexOf(b.kind) - STOPPED.indexOf(a.kind) || a.pid - b.pid);
    byId("stored").hidden = !images.length;
    fill(byId("images"), ...images.slice(0, MAX_SHOWN).map(imageRow));
    fill(byId("more-images"), images.length > MAX_SHOWN && `"ssictl checkpoint ls" lists ${images.length - MAX_SHOWN} more.`);
}

/** @param {Volume} v */
const volumeRow = v => h("tr", {},
    h("th", { scope: "row" }, v.name),
    cell(v.mount),
    cell(badge(v.state === "ok" ? "good" : v.state === "down" ? "bad" : "warning", v.state)),
    cell(v.server ? nodeName(v.server) : v.source),
    cell(v.copies.map(copy => `${nodeName(copy.node)} ${copy.state}`).join(", ")),
    numberCell(v.bytes ? `${v.used_percent} % of ${size(v.bytes)}` : "–"));

export function drawVolumes() {
    const volumes = cluster.replies.Volumes?.volumes ?? [];
    byId("shared").hidden = !volumes.length;
    fill(byId("volumes"), ...volumes.map(volumeRow));
}
