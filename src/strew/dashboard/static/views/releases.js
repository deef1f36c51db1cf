// What runs where, what is stuck, and who did it: for all names, or for the one that the address names.
import { useMachines } from "../live/machines.js";
import { link, show } from "../live/route.js";
import { useAsked } from "../live/watching.js";
import { Copy, strew } from "../parts/copy.js";
import * as format from "../parts/format.js";
import { html, useMemo } from "../parts/html.js";
import { Bar, Filter, Panel, State, STATES, Table, Trouble, Waiting } from "../parts/pieces.js";
import { foldAway, ReleaseName, Rows, urgentFirst, waveCalled } from "../parts/release.js";
import { author } from "./changes.js";
import { History } from "./history.js";
import { Matrix } from "./matrix.js";

const LOOK_MS = 1000;
const NAMES_SHOWN = 20;

// Among several names, each gets a few lines, so that one with many failures hides no other.
const TROUBLES_SHOWN = 20;
const TROUBLES_OF_NAME = 4;

export function Releases({ subject, query }) {
  const { value, error } = useAsked(subject ? "releases?all=1" : "releases", LOOK_MS);
  useMachines();
  const all = useMemo(() => urgentFirst(value ?? []), [value]);
  if (!value) return error ? html`<${Trouble} error=${error} />` : html`<${Waiting} what="releases" />`;
  const wanted = (query.name ?? "").toLowerCase();
  const found = all.filter(({ name }) => (subject ? name === subject : name.toLowerCase().includes(wanted)));
  const none = subject ? `No version of ${subject} is active.` : "No version was activated yet: strew activate NAME:TAG does.";
  const isEmpty = subject ? !found.length : !all.length;
  return html`<main>
    <header class="page">
      <div>
        <h1>${subject || "Releases"}</h1>
        <p class="sub">${subject ? html`<a href=${link("releases")}>all releases</a>` : html`<${Summary} releases=${all} />`}</p>
        ${error && html`<p class="partial">${error.message}: showing earlier data</p>`}
      </div>
      <${Copy} command=${strew("status")} path=${subject ? `releases?rows=1&name=${encodeURIComponent(subject)}` : "releases"} />
    </header>
    ${isEmpty
      ? html`<section class="panel"><p class="empty">${none}</p></section>`
      : html`<${Troubles} releases=${found} isWhole=${Boolean(subject)} />
          <${Names} releases=${found} filter=${!subject && html`<${Filter} what="names" text=${query.name} onText=${(name) => show({ name })} />`} />
          ${found.length > 0 && html`<${Matrix} names=${found.map(({ name }) => name)} wanted=${query.machine} />`}
          ${subject && html`<${History} name=${subject} />`}`}
  </main>`;
}

function Summary({ releases }) {
  const parts = ["failed", "stopped", "partial", "rolling", "mixed"]
    .map((state) => [STATES[state], releases.filter((release) => release.state === state).length])
    .filter(([, many]) => many > 0);
  if (!releases.length) return "the active version of each name, on each machine";
  return html`${format.plural(releases.length, "name")}${parts.map(
    ([[, text, tone], many], at) => html`${at ? ", " : ": "}<strong class=${`tone ${tone}`}>${format.count(many)} ${text}</strong>`,
  )}`;
}

function Troubles({ releases, isWhole }) {
  const troubled = releases.filter((release) => release.troubles.length);
  if (!troubled.length) return null;
  const all = foldAway(troubled.flatMap(({ troubles }) => troubles));
  const ofName = new Map();
  const hasRoom = ({ name }) => ofName.set(name, (ofName.get(name) ?? 0) + 1).get(name) <= TROUBLES_OF_NAME;
  const rows = all.filter((row) => isWhole || hasRoom(row)).slice(0, TROUBLES_SHOWN);
  // The rows that the API has left out may be of the same machines for each name.
  const cut = troubled.filter((release) => release.trouble_count > release.troubles.length);
  const total = cut.reduce((most, release) => Math.max(most, release.trouble_count), all.length);
  const totalText = `${cut.length && troubled.length > 1 ? "at least " : ""}${format.count(total)}`;
  const where = isWhole ? "the table of machines lists" : "the page of each name lists";
  return html`<${Panel} title="Needs attention" note="failures first">
    <${Rows} label="troubles" rows=${rows} />
    ${(rows.length < total || cut.length > 0) && html`<p class="more">${format.count(rows.length)} of ${totalText} shown: ${where} more</p>`}
  <//>`;
}

function Names({ releases, filter }) {
  const shown = releases.slice(0, NAMES_SHOWN);
  return html`<${Panel} title="Wanted versions" note=${filter}>
    <${Table}
      label="releases"
      rows=${shown}
      keyOf=${(release) => release.name}
      empty="No name matches."
      columns=${[
        ["Name", (release) => html`<${ReleaseName} name=${release.name} />`, "whole"],
        ["State", (release) => html`<${State} state=${release.state} />`],
        ["Version, and where it is active", (release) => html`<${Waves} release=${release} />`, "wide"],
        ["Last change", (release) => html`<${Change} release=${release} />`, "text"],
      ]}
    />
    ${shown.length < releases.length && html`<p class="more">${format.count(shown.length)} of ${format.count(releases.length)} shown: filter to see others</p>`}
  <//>`;
}

// A wave is green only if the whole release is done.
function toneOf(release, wave) {
  if (wave.failed) return "bad";
  if (release.state === "done") return "good";
  return wave.done === wave.machines ? "idle" : STATES[release.state][2];
}

function Waves({ release }) {
  return html`<ul class="waves">
    ${release.waves.map((wave) => {
      const text = `${format.count(wave.done)} of ${format.count(wave.machines)}`;
      return html`<li key=${wave.reference}>
        <span class="whole">
          <a class="name" href=${link("transfer", wave.artifact)}>${wave.version || format.shortId(wave.artifact)}</a>
          ${" "}<small>${waveCalled(release, wave)}</small>
        </span>
        <${Bar} part=${wave.done / Math.max(1, wave.machines)} tone=${toneOf(release, wave)} label=${text} />
        <span>
          ${text}${wave.failed > 0 && html`, <strong class="tone bad">${format.count(wave.failed)} failed</strong>`}
          ${wave.away > 0 && html`, <strong class="tone warn">${format.count(wave.away)} away</strong>`}
        </span>
      </li>`;
    })}
  </ul>`;
}

// Nouns, because "rolled back" would be read of the version beside it.
const CHANGES = { published: "push", activated: "activation", "rolled back": "rollback" };

function Change({ release }) {
  return html`<span title=${format.clock(release.changed_s)}>${CHANGES[release.changed]} ${format.ago(release.changed_s)}</span>
    ${" "}<small class="by">by ${author(release.changed_by, { isShort: true })}</small>`;
}
