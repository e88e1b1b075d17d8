// SPDX-License-Identifier: MIT OR Apache-2.0

// The latest records of the audit logs of all nodes.

import { cluster, nodeName, redraw, userName } from "./cluster.js";
import { byId, cell, fill, h, time } from "./dom.js";
import { call, messageOf } from "./ssid.js";

const MAX_EVENTS = 100;
const RETRY_MS = 10_000;
/** Fields that have a column of their own, or only chain the records. */
const NO_DETAILS = ["time", "node", "event", "hlc", "seq", "prev", "hash"];

/** @type {AuditEvent[]} The oldest first. */
let events = [];
let watching = new AbortController();

/** Follows the events while the page is visible. */
export async function watchEvents() {
    watching.abort();
    if (cockpit.hidden) return;
    const { signal } = watching = new AbortController();
    while (!signal.aborted) {
        /** @type {AuditEvent[]} */
        let told = [];
        /** @param {Replies["Events"]} reply */
        const each = reply => {
            // Each connection between two nodes has such a record, so these would push out all others.
            events = told = told.concat(reply.events.filter(e => e.event !== "node-admitted")).slice(-MAX_EVENTS);
            cluster.errors.delete("Events");
            redraw();
        };
        await call("Events", {}, { each, signal }).catch(error => signal.aborted || cluster.errors.set("Events", messageOf(error)));
        await new Promise(wake => setTimeout(wake, RETRY_MS));
    }
}

/** @param {[string, unknown]} field */
function detail([key, value]) {
    if (typeof value === "number" && key === "uid") return `user: ${userName(value)}`;
    if (typeof value === "number" && ["from", "to", "peer", "by", "host"].includes(key)) return `${key}: ${nodeName(value)}`;
    return `${key}: ${typeof value === "string" ? value : JSON.stringify(value)}`;
}

/** @param {AuditEvent} e */
function row(e) {
    const ms = Date.parse(e.time);
    const details = Object.entries(e).filter(([key, value]) => !NO_DETAILS.includes(key) && value !== "");
    return h("tr", {},
        h("td", { className: "whole" }, Number.isNaN(ms) ? e.time : time(ms)),
        cell(e.node ? nodeName(e.node) : "–"),
        h("td", { className: "whole" }, e.event),
        cell(details.map(detail).join(", ")));
}

export function drawEvents() {
    fill(byId("events"), ...events.map(row).reverse());
}
