// SPDX-License-Identifier: MIT OR Apache-2.0

// The parts of Cockpit's base1/cockpit.js and of daemon/api/src/io.unum.Cluster.varlink that the page uses.

declare const cockpit: {
    hidden: boolean;
    addEventListener(type: "visibilitychange", listener: () => void): void;
    channel(options: { payload: "stream"; unix: string; binary: true; superuser: "try" }): {
        addEventListener(type: "message", listener: (event: Event, bytes: Uint8Array) => void): void;
        addEventListener(type: "close", listener: () => void): void;
        send(bytes: Uint8Array): void;
        close(): void;
    };
    permission(options: { admin: true }): {
        allowed: boolean;
        user: { groups: string[] };
        addEventListener(type: "changed", listener: () => void): void;
    };
    spawn(words: string[], options?: { superuser: "try" | "require"; err: "message" }): PromiseLike<string> & { close(problem: string): void };
};
type SpawnError = { message: string; problem: Maybe<string>; exit_signal: Maybe<string> };

type Tone = "quiet" | "good" | "info" | "warning" | "bad";
type Maybe<T> = T | null | undefined;

type ClusterNode = { id: number; name: string; state: string; cordoned: boolean };
type NodeLoad = { node: number; processors: number; demand: number; memory_bytes: number; available_bytes: number };
type Kernel = { running: string; obstacle: Maybe<string>; remedy: Maybe<string>; needs_reboot: Maybe<string> };
type Problem = { kind: string; node: number; text: string };
type Process = { pid: number; comm: string; node: number; home: number; state: string; threads: number; lives_without_home: boolean };
/** A line of `ps`. */
type LocalProcess = { pid: number; uid: number; bytes: number; command: string };
type BootItem = { uid?: Maybe<number>; pid?: Maybe<number>; fate: string; text: string };
type StoredImage = {
    id: string; kind: string; pid: number; uid: number; comm: string; node: Maybe<number>; made_ms: number; bytes: number; notes: string[];
    expires_ms: Maybe<number>;
};
type Volume = {
    name: string; mount: string; source: string; state: string; server: Maybe<number>; copies: { node: number; state: string }[];
    bytes: Maybe<number>; used_percent: Maybe<number>;
};
type ProcessUsage = { pid: number; ran_10s: number; ran_60s: number };
type AuditEvent = { time: string; node: number; event: string; [field: string]: unknown };
type DrainedProgram = {
    pid: number; comm: string; uid: number; stopped_us: number;
    to: Maybe<number>; why: Maybe<string>; reason: Maybe<string>; note: Maybe<string>; ended: Maybe<boolean>;
};
type RebootReport = {
    state: string; active: boolean; confirmed: boolean; why: Maybe<string>; started_ms: Maybe<number>; window: Maybe<string>;
    nodes: { name: string; step: string; note: Maybe<string>; obstacles: string[] }[];
};

/** The reply of each method. */
interface Replies {
    Nodes: { nodes: ClusterNode[] };
    Loads: { nodes: NodeLoad[] };
    Kernels: { nodes: { id: number; kernel: Maybe<Kernel> }[] };
    Status: { health: string; problems: Problem[]; notes: Problem[] };
    Ps: { processes: Process[]; missing: number[]; incomplete: number[] };
    Usage: { processes: ProcessUsage[] };
    Events: { events: AuditEvent[] };
    Why: { note: Maybe<string> };
    Migrate: { phase: Maybe<string>; migration: Maybe<{ to: number }> };
    WhyReboot: { survives: boolean; programs: DrainedProgram[]; warnings: string[] };
    LastBoot: { stopped_ms: Maybe<number>; items: BootItem[]; kernel: Maybe<Kernel> };
    Images: { images: StoredImage[] };
    Restart: { image: Maybe<StoredImage> };
    Volumes: { volumes: Volume[] };
    Cordon: {};
    Drain: {
        program: Maybe<DrainedProgram>; warning: Maybe<string>; loss: Maybe<string>; verdict: Maybe<string>;
        uid: Maybe<number>; ends: Maybe<number>; note: Maybe<string>;
    };
    BringBack: Replies["Drain"];
    Reboot: { reboot: RebootReport };
    RebootStatus: Replies["Reboot"];
    CancelReboot: Replies["Reboot"];
}
