// SPDX-License-Identifier: MIT OR Apache-2.0

// Varlink calls to ssid through Cockpit's bridge. ssid sees the user who is logged in, or root while administrative
// access is on, and decides itself what they may do.

const SOCKET = "/run/ssid/io.unum.Cluster";
/** Longest wait for a single reply. */
const REPLY_MS = 120_000;
/** Longest reply that ssid sends. */
const MAX_REPLY = 64 << 20;

/**
 * Calls a method on a connection of its own, and returns its last reply. With `each`, it asks for all replies and
 * waits until the last one or `signal`. The `cause` of an error is the code of its reason.
 * @template {keyof Replies} M
 * @param {M} method
 * @param {object} [parameters]
 * @param {{each: (reply: Replies[M]) => void, signal: AbortSignal}} [stream]
 * @returns {Promise<Replies[M]>}
 */
export function call(method, parameters = {}, stream) {
    const channel = cockpit.channel({ payload: "stream", unix: SOCKET, binary: true, superuser: "try" });
    const close = () => channel.close();
    const timer = stream ? undefined : setTimeout(close, REPLY_MS);
    stream?.signal.addEventListener("abort", close);
    return new Promise((resolve, reject) => {
        const decoder = new TextDecoder();
        let rest = "";
        channel.addEventListener("message", (_, bytes) => {
            const texts = decoder.decode(bytes, { stream: true }).split("\0");
            texts[0] = rest + texts[0];
            rest = texts.pop() ?? "";
            try {
                if (rest.length > MAX_REPLY) throw new Error("The reply of ssid is too long.");
                for (const text of texts) {
                    const { error, parameters: reply = {}, continues } = JSON.parse(text);
                    const words = [reply.message ?? `${method}: ${error}`, reply.hint].filter(Boolean);
                    if (error) throw new Error(words.join("; "), { cause: reply.reason });
                    stream?.each(reply);
                    if (!continues) resolve(reply);
                }
            } catch (error) {
                reject(error);
            }
        });
        channel.addEventListener("close", () => reject(new Error("ssid does not answer on this machine.")));
        const message = { method: `io.unum.Cluster.${method}`, parameters, more: Boolean(stream) };
        channel.send(new TextEncoder().encode(`${JSON.stringify(message)}\0`));
    }).finally(() => {
        clearTimeout(timer);
        stream?.signal.removeEventListener("abort", close);
        close();
    });
}

/** @param {unknown} error */
export const messageOf = error => error instanceof Error ? error.message : String(error);
