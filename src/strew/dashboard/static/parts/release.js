// The state of a release and of its rows: what they are called and how they are shown, on every page.
// The fields are those of strew/api/formats/releases.py and rows.py. Machines are counted only there.
import { link } from "../live/route.js";
import * as format from "./format.js";
import { html } from "./html.js";
import { MachineName, State, Table } from "./pieces.js";

// States of a release, the most urgent first.
const STATES = ["failed", "stopped", "partial", "rolling", "mixed", "done", "unused"];

// The wave of machines with the layout flat, which install the newest version, also a staged one.
const FLAT = "flat";

// Two tags are two versions, even if their files are equal. An unknown tag is empty.
const tagsDiffer = (one, other) => Boolean(one && other) && one !== other;

const isOneVersion = (waves) => waves.every((wave) => wave.artifact === waves[0].artifact && !tagsDiffer(wave.version, waves[0].version));

// A release is only done if one version is active on all its machines, also on those that are away.
export function stateOfRelease(release) {
  const { waves, troubles } = release;
  if (waves.some((wave) => wave.failed)) return "failed";
  if (release.is_stopped) return "stopped";
  if (troubles.some((row) => row.state !== "done")) return "partial";
  if (!waves.some((wave) => wave.machines)) return "unused";
  const decided = waves.filter((wave) => wave.wave !== FLAT);
  const isPartial = decided.length > 0 && (decided.at(-1).wave !== "100%" || !isOneVersion(decided));
  if (isPartial || waves.some((wave) => wave.done < wave.machines)) return "rolling";
  return isOneVersion(waves) ? "done" : "mixed";
}

// Releases with their `state`, the most urgent first, and else in the order of the API.
export const urgentFirst = (releases) =>
  releases
    .map((release) => ({ ...release, state: stateOfRelease(release) }))
    .sort((a, b) => STATES.indexOf(a.state) - STATES.indexOf(b.state));

export function waveCalled(release, wave) {
  if (wave.wave === FLAT) return "flat machines";
  if (wave.wave !== "100%") return wave.wave;
  return release.waves.length > 1 ? "all others" : "all machines";
}

// The lower, the sooner somebody must look at a row: as urgency in rows.py, for rows of several answers.
export function rankOf(row) {
  if (row.state === "failed") return 0;
  if (row.state === "done") return row.is_away ? 3 : 4;
  return row.is_away || row.reason ? 1 : 2;
}

// Rows, the most urgent first. A machine that is away gets one, with its `others`, but no failure is hidden.
export function foldAway(rows) {
  const othersOf = new Map();
  const shown = [];
  for (const row of [...rows].sort((a, b) => rankOf(a) - rankOf(b))) {
    if (row.is_away && !othersOf.has(row.id)) {
      othersOf.set(row.id, []);
      shown.push({ ...row, others: othersOf.get(row.id) });
    } else if (row.is_away && row.state !== "failed") othersOf.get(row.id).push(row);
    else shown.push(row);
  }
  return shown;
}

const OTHERS_NAMED = 3;

function reasonIn({ reason, others = [] }) {
  const listed = (words, isDone) => {
    const names = others.filter((row) => (row.state === "done") === isDone).map((row) => row.name);
    const more = names.length > OTHERS_NAMED ? ` and ${format.count(names.length - OTHERS_NAMED)} more` : "";
    return names.length > 0 && `${words} ${names.sort().slice(0, OTHERS_NAMED).join(", ")}${more}`;
  };
  return [reason, listed("also behind on", false), listed("up to date on", true)].filter(Boolean).join("; ");
}

// The machine of a row, as MachineName takes it.
export function machineIn({ id, address, host_name: name }) {
  const [, host = "", port] = /^\[?(.*?)\]?:(\d+)$/.exec(address) ?? [];
  return { id, name, host, port };
}

// A tag that was pushed again names two artifacts, so their ids tell them apart.
function versionIn(row, tag, artifact) {
  if (!tag) return format.shortId(artifact);
  const isAmbiguous = row.active_tag === row.wanted_tag && row.active !== row.wanted;
  return isAmbiguous ? `${tag} (${format.shortId(artifact)})` : tag;
}

export const activeIn = (row) => versionIn(row, row.active_tag, row.active) || (row.is_away ? "unknown" : "none");

// The version that a machine should have, if it has another one.
export const wantedIn = (row) =>
  row.wanted !== row.active || tagsDiffer(row.wanted_tag, row.active_tag) ? versionIn(row, row.wanted_tag, row.wanted) : "";

// The state of a row, as State takes it.
export function stateOfRow(row) {
  if (row.state === "failed") return "failed";
  if (row.is_away) return row.state === "done" ? "unheard" : "away";
  return row.state === "running" ? "hook" : row.state;
}

export const heard = (row) => (row.is_away && Number.isFinite(row.heard_s) ? `${format.seconds(row.heard_s)} ago` : "");

export const ReleaseName = ({ name }) => html`<a class="name" href=${link("releases", name)}>${name}</a>`;

// Rows with all that they say. On the page of one machine, its name is left out.
export function Rows({ rows, label, empty, hasMachines = true }) {
  return html`<${Table}
    label=${label}
    rows=${rows}
    keyOf=${(row) => `${row.id} ${row.name}`}
    empty=${empty}
    columns=${[
      ["Name", (row) => html`<${ReleaseName} name=${row.name} />`, "whole"],
      ["Machine", (row) => hasMachines && html`<${MachineName} machine=${machineIn(row)} />`, "label"],
      ["State", (row) => html`<${State} state=${stateOfRow(row)} />`],
      ["Active", (row) => html`<strong class="name">${activeIn(row)}</strong>`, "named"],
      ["Wanted", wantedIn, "named"],
      ["Reason", reasonIn, "text"],
      ["Last heard", heard, "number"],
    ]}
  />`;
}
