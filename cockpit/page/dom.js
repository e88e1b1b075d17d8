// SPDX-License-Identifier: MIT OR Apache-2.0

// Builds elements. A string always becomes a text node, never markup.

/** @typedef {Node | string | false | null | undefined} Child */

/**
 * Spells out the characters with which a name could hide itself or reverse the text after it.
 * @param {string} text
 */
const printable = text => text.replace(/[\p{Cc}\p{Cf}]/gu, c => `\\u{${c.codePointAt(0)?.toString(16)}}`);

/** @param {Child[]} children */
const toNodes = children => children.flatMap(child => typeof child === "string" ? new Text(printable(child)) : child || []);

/**
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag
 * @param {Partial<Omit<HTMLElementTagNameMap[T], "innerHTML" | "outerHTML">>} properties
 * @param {Child[]} children
 * @returns {HTMLElementTagNameMap[T]}
 */
export function h(tag, properties = {}, ...children) {
    const element = Object.assign(document.createElement(tag), properties);
    element.append(...toNodes(children));
    return element;
}

/**
 * Gives `parent` new children. Those that have not changed stay, and one with a known `id` only gets its new children. So
 * the focus and selected text outlast an update. A button that stays keeps its old handler.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
    const focused = document.activeElement;
    const old = [...parent.childNodes];
    const wanted = toNodes(children).map((child, i) => {
        if (!(child instanceof Element && child.id)) return child.isEqualNode(old[i] ?? null) ? old[i] : child;
        const known = parent.children.namedItem(child.id);
        if (known) fill(known, ...child.childNodes);
        return known ?? child;
    });
    for (const child of old) if (!wanted.includes(child)) child.remove();
    wanted.forEach((child, i) => {
        if (parent.childNodes[i] !== child) parent.insertBefore(child, parent.childNodes[i] ?? null);
    });
    if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
}

/** @param {string} id */
export const byId = id => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {Child[]} children */
export const cell = (...children) => h("td", {}, ...children);

/** @param {number | string} value */
export const numberCell = value => h("td", { className: "number" }, String(value));

/** @param {number} bytes */
export const size = bytes => bytes < 2 ** 30 ? `${Math.ceil(bytes / 2 ** 20)} MiB` : `${(bytes / 2 ** 30).toFixed(1)} GiB`;

/** Formats milliseconds since 1970. */
export const time = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" }).format;

/** @type {(tone: Tone, text: string) => HTMLElement} */
export const badge = (tone, text) => h("span", { className: `badge ${tone}` }, text);

/** @type {(tone: Tone, text: string) => HTMLElement} */
export const notice = (tone, text) => h("p", { className: `notice ${tone}` }, text);

/**
 * A button in a row. Screen readers also say its subject.
 * @type {(verb: string, subject: string, onclick: () => void) => HTMLElement}
 */
export const action = (verb, subject, onclick) => h("button", { ariaLabel: `${verb} ${subject}`, onclick }, verb);

/** @type {(headings: string[], body: HTMLElement) => HTMLElement} */
export const table = (headings, body) =>
    h("table", {}, h("thead", {}, h("tr", {}, ...headings.map(text => h("th", {}, text)))), body);
