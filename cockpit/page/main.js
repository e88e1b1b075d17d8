// SPDX-License-Identifier: MIT OR Apache-2.0

// Starts the page, and draws its head.

import { cluster, redraw, views, watch } from "./cluster.js";
import { badge, byId, fill, notice } from "./dom.js";
import { drawEvents, watchEvents } from "./events.js";
import { drawNodes } from "./nodes.js";
import { drawPrograms } from "./programs.js";
import { drawReboot, planReboot } from "./reboot.js";
import { drawServer, planServerReboot } from "./server.js";
import { drawImages, drawVolumes } from "./stored.js";

/** More problems than these would push the nodes off the screen. */
const MAX_PROBLEMS = 5;
/** Kinds of notes that the tables of nodes and volumes show already. */
const IN_TABLE = ["outdated-kernel", "needs-reboot", "next-kernel", "volume"];

function drawHealth() {
    document.body.className = cluster.isAlone === undefined ? "" : cluster.isAlone ? "alone" : "cluster";
    const status = cluster.isAlone ? undefined : cluster.replies.Status;
    fill(byId("health"), status && (status.health === "whole" ? badge("good", "healthy") : badge("bad", status.health)));
    const all = [
        ...[...new Set(cluster.errors.values())].map(text => notice("bad", text)),
        ...(status?.problems ?? []).map(problem => notice("warning", problem.text)),
        ...(status?.notes ?? []).filter(note => !IN_TABLE.includes(note.kind)).map(note => notice("info", note.text)),
    ];
    fill(byId("problems"), ...all.slice(0, MAX_PROBLEMS),
        all.length > MAX_PROBLEMS && `"ssictl cluster status" lists ${all.length - MAX_PROBLEMS} more.`);
}

// Cockpit stores the style that the user has chosen in its menu.
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
function followStyle() {
    const style = localStorage.getItem("shell:style") ?? "auto";
    document.documentElement.classList.toggle("dark", style === "auto" ? prefersDark.matches : style === "dark");
}
prefersDark.addEventListener("change", followStyle);
addEventListener("storage", followStyle);
followStyle();

// This fires once. When administrative access is turned on or off, Cockpit reloads the page.
const permission = cockpit.permission({ admin: true });
permission.addEventListener("changed", () => {
    cluster.isRoot = permission.allowed;
    cluster.isAdministrator = permission.allowed || permission.user.groups.includes("ssi");
    byId("limited").hidden = cluster.isAdministrator;
    byId("log").hidden = !cluster.isAdministrator;
    if (cluster.isAdministrator) {
        cockpit.addEventListener("visibilitychange", watchEvents);
        watchEvents();
    }
    watch();
    redraw();
});

byId("reboot-all").onclick = planReboot;
byId("reboot-server").onclick = planServerReboot;
for (const draw of [drawHealth, drawReboot, drawServer, drawNodes, drawVolumes, drawImages, drawPrograms, drawEvents]) views.add(draw);
