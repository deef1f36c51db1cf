// Which version of each name is active: a row for each wave, and the machines of each version.
import { machineOf, useMachines } from "../live/machines.js";
import { link } from "../live/route.js";
import { useAsked } from "../live/watching.js";
import { Copy, strew } from "../parts/copy.js";
import * as format from "../parts/format.js";
import { html, useState } from "../parts/html.js";
import { Bar, MachineName, Panel, State, Table, Trouble, Waiting } from "../parts/pieces.js";
import { Changes } from "./changes.js";

const LOOK_MS = 1000;
const MACHINES_MS = 5000;
const SHOWN_MAX = 200;

export function Releases() {
  const { value, error } = useAsked("releases", LOOK_MS);
  const machines = useMachines(MACHINES_MS);
  if (!value) return error ? html`<${Trouble} error=${error} />` : html`<${Waiting} what="releases" />`;
  return html`<main>
    <header class="page">
      <div>
        <h1>Releases</h1>
        <p class="sub">the versions that are active after an activation or a rollback</p>
      </div>
      <${Copy} command=${strew("status")} path="releases" />
    </header>
    ${value.map((release) => html`<${Release} key=${release.name} release=${release} machines=${machines} />`)}
    ${!value.length && html`<section class="panel"><p class="empty">No version was activated yet: strew activate NAME:TAG does.</p></section>`}
  </main>`;
}

const stateOf = (wave) =>
  wave.failed ? "failed" : wave.done < wave.machines ? "running" : "done";

function Release({ release, machines }) {
  const last = release.waves.at(-1);
  const called = (wave) =>
    wave !== last || wave.wave !== "100%" ? wave.wave : release.waves.length > 1 ? "all others" : "all machines";
  return html`<${Panel} title=${release.name}>
    <${Table}
      label=${`waves of ${release.name}`}
      rows=${release.waves}
      keyOf=${(wave) => wave.reference}
      columns=${[
        ["Wave", (wave) => html`<strong class="name">${called(wave)}</strong>`],
        ["Version", (wave) => html`<a href=${link("transfer", wave.artifact)}>${wave.version || format.shortId(wave.artifact)}</a>`, "named"],
        ["State", (wave) => wave.machines > 0 && html`<${State} state=${stateOf(wave)} />`],
        [
          "Active on",
          (wave) => {
            const text = `${format.count(wave.done)} of ${format.plural(wave.machines, "machine")}`;
            const tone = wave.failed ? "bad" : wave.done < wave.machines ? "going" : "good";
            return html`<span class="with-bar"><${Bar} part=${wave.done / Math.max(1, wave.machines)} tone=${tone} label=${text} /><span>${text}</span></span>`;
          },
          "wide",
        ],
        ["Failed", (wave) => wave.failures.length > 0 && html`<${Failures} wave=${wave} machines=${machines} />`, "text"],
        ["Activated", (wave) => format.ago(wave.published_s), "number"],
      ]}
    />
    <${Versions} name=${release.name} machines=${machines} />
    <${History} name=${release.name} />
  <//>`;
}

// It is asked for only while it is open: a fleet may have thousands of names.
function History({ name }) {
  const [isOpen, setOpen] = useState(false);
  const { value, error } = useAsked(isOpen ? `histories/${name}?held=1` : "", MACHINES_MS);
  return html`<details class="on" onToggle=${(event) => setOpen(event.currentTarget.open)}>
    <summary>History</summary>
    ${value ? html`<${Activations} name=${name} report=${value} /><${Changes} name=${name} changes=${value.changes} />` : error && html`<p class="empty">${error.message}</p>`}
  </details>`;
}

function Activations({ name, report }) {
  const rows = report.history.activations.map((entry, place) => ({ ...entry, place })).reverse();
  const active = rows.find((entry) => !entry.partial);
  const way = rows.find((entry) => !entry.partial && entry.artifact === report.rollback);
  const remarks = (entry) =>
    [
      (entry === active || entry === rows[0]) && "active",
      entry.partial && "some waves only",
      entry.rolled_back && "rolled back",
      entry.removed && "removed",
      entry === way && "rollback leads here",
    ].filter(Boolean);
  const version = (entry) => entry.tag || format.shortId(entry.artifact);
  return html`<${Table}
    label=${`history of ${name}`}
    rows=${rows}
    keyOf=${(entry) => entry.place}
    columns=${[
      ["Version", (entry) => (entry.removed ? version(entry) : html`<a href=${link("transfer", entry.artifact)}>${version(entry)}</a>`), "named"],
      ["Result", (entry) => (entry.result === "unknown" ? "unknown" : html`<${State} state=${entry.result} />`)],
      ["Note", (entry) => remarks(entry).join(", "), "text"],
      ["Activated", (entry) => format.ago(entry.activated_s), "number"],
    ]}
  />`;
}

function Failures({ wave, machines }) {
  return html`<ul>
    ${wave.failures.map(
      (failure) => html`<li><${MachineName} machine=${machineOf(failure.id) ?? { id: failure.id }} /> <span class="why">${failure.why}</span></li>`,
    )}
    ${wave.failed > wave.failures.length && html`<li class="more">and ${format.count(wave.failed - wave.failures.length)} more</li>`}
  </ul>`;
}

// The versions that machines report, which can differ from those that they should have.
function Versions({ name, machines }) {
  const versions = new Map();
  for (const machine of machines.values()) {
    const active = machine.deployment?.releases?.find((release) => release.name === name);
    if (active) versions.set(active.tag, [...(versions.get(active.tag) ?? []), machine]);
  }
  return [...versions]
    .sort((a, b) => b[1].length - a[1].length)
    .map(
      ([tag, on]) => html`<details class="on">
        <summary><strong>${tag}</strong> on ${format.plural(on.length, "machine")}</summary>
        <ul class="machines">
          ${on.slice(0, SHOWN_MAX).map((machine) => html`<li><${MachineName} machine=${machine} zone=${machine.zone} /></li>`)}
          ${on.length > SHOWN_MAX && html`<li class="more">and ${format.count(on.length - SHOWN_MAX)} more</li>`}
        </ul>
      </details>`,
    );
}
