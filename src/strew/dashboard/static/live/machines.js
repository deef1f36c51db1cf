// Facts about machines (host name, version, disk, errors), requested once for all views.
import { useEffect, useState } from "../parts/html.js";
import { address } from "../parts/format.js";
import { ask } from "./api.js";
import { onSession } from "./session.js";
import { shown } from "./stream.js";

// Names seldom change, and the response for a large fleet has megabytes.
const SELDOM_MS = 60_000;

let known = new Map();
let away = new Map();
let sharing = new Map(); // number of nodes by host name, or by address if they have no name
let lookedMs = -Infinity;
let isLooking = false;
let timer = 0;
const listeners = new Map(); // each with the maximum age of the data that it needs

onSession(() => {
  known = new Map();
  away = new Map();
  lookedMs = -Infinity;
});

async function look() {
  if (isLooking) return;
  isLooking = true;
  await shown();
  const beganMs = performance.now();
  try {
    const [here, gone] = await Promise.all([ask("nodes?deployments=1"), ask("nodes?away=1")]);
    known = new Map(here.map((node) => [node.id, described(node)]));
    const left = gone.filter((node) => !known.has(node.id));
    away = new Map(left.map((node) => [node.id, described(node)]));
    sharing = new Map();
    for (const machine of [...known.values(), ...away.values()]) {
      const name = machine.name || hostOf(machine.host);
      sharing.set(name, (sharing.get(name) ?? 0) + 1);
    }
    for (const listener of listeners.keys()) listener();
  } catch {
    // keep the old names; the view shows the error of its own request
  }
  lookedMs = performance.now();
  isLooking = false;
  // a process without a tracker asks every machine for this: do it at most a twentieth of the time
  plan(20 * (lookedMs - beganMs));
}

function plan(leastMs = 0) {
  clearTimeout(timer);
  if (!listeners.size) return;
  const dueMs = lookedMs + Math.min(...listeners.values()) - performance.now();
  timer = setTimeout(look, Math.max(dueMs, leastMs, 0));
}

// A node with the facts about its machine, and its first error.
function described(node) {
  const failed = node.deployment?.releases?.find((release) => release.state === "failed");
  const trouble = node.trouble || (failed ? `${failed.name}:${failed.tag}: ${failed.line || "its hook failed"}` : "");
  return { ...node, ...node.machine, trouble };
}

// All machines that are here, by id. The view is rendered again when they change.
export function useMachines(everyMs = SELDOM_MS) {
  const [, draw] = useState(0);
  useEffect(() => {
    const listener = () => draw((count) => count + 1);
    listeners.set(listener, everyMs);
    plan();
    return () => {
      listeners.delete(listener);
      plan();
    };
  }, [everyMs]);
  return known;
}

// Machines that follow names and are away, those that left last first.
export const awayMachines = () => [...away.values()].sort((a, b) => a.away_s - b.away_s);

// What is known of a machine, also of one that is away.
export const machineOf = (id) => known.get(id) ?? away.get(id);

// The name to show for a machine: its host name, or else its address. The port is added if several
// nodes have the same name.
export function nameOf({ id, host, port, name: reported }) {
  const machine = machineOf(id);
  const name = reported || machine?.name || hostOf(host || machine?.host);
  if (!name) return "";
  return (sharing.get(name) ?? 1) === 1 ? name : address(name, port ?? machine?.port);
}

// The same without the domain, for narrow places.
export function labelOf(machine) {
  const name = nameOf(machine);
  return /[a-z]/i.test(name) && !name.startsWith("[") ? name.replace(/\.[^:]*/, "") : name;
}

const isLoopback = (host) => /^(127\.|::1$|localhost$)/.test(host);

// The address of a machine as others use it. A tracker knows the nodes of its own machine by a
// loopback address: others reach them where this page came from.
export function hostOf(host) {
  const isHere = host && isLoopback(host) && !isLoopback(location.hostname.replace(/^\[|\]$/g, ""));
  return isHere ? location.hostname.replace(/^\[|\]$/g, "") : host;
}

const FULL = 0.05;
const NEARLY_FULL = 0.1;

// "bad" for a full disk, "warn" for a nearly full one, else "".
export function diskTone({ disk_bytes, free_bytes }) {
  const part = disk_bytes ? free_bytes / disk_bytes : 1;
  return part < FULL ? "bad" : part < NEARLY_FULL ? "warn" : "";
}
