// All transfers: those with failures first, then the newest.
import { awayMachines, useMachines } from "../live/machines.js";
import { link } from "../live/route.js";
import { useAsked, useEach, useTold } from "../live/watching.js";
import { Copy, strew } from "../parts/copy.js";
import * as format from "../parts/format.js";
import { html } from "../parts/html.js";
import { needsAction, problemsOf, ratio, stateOf } from "../parts/numbers.js";
import { Bar, State, STATES, Table, Trouble, Waiting } from "../parts/pieces.js";
import { stateOfRelease, waveCalled } from "../parts/release.js";

const UPLOADS_MS = 2000;
const MACHINES_MS = 10_000;
const RELEASES_MS = 2000;

// Of further names, a version that was rolled back is only shown as not active.
const HISTORIES_MAX = 10;

const nameIn = (reference) => reference.slice(0, reference.lastIndexOf(":"));
const namesOf = (transfer) => [transfer.reference, ...(transfer.references ?? [])].filter(Boolean).map(nameIn);
const historyPath = (name) => `histories/${name}?changes=1`;

// The transfers, each with the `role` of its version if that belongs to a release: {state, note}.
// Null until the releases are known, so that no version is shown as done before its role is.
function useRoles(transfers) {
  const { value, error } = useAsked("releases", RELEASES_MS);
  const releases = new Map(value?.map((release) => [release.name, release]));
  const names = new Set(transfers?.flatMap(namesOf).filter((name) => releases.has(name)));
  const histories = useEach([...names].slice(0, HISTORIES_MAX).map(historyPath), RELEASES_MS);
  if (!transfers || !(value || error)) return null;
  return transfers.map((transfer) => {
    const name = namesOf(transfer).find((other) => releases.has(other));
    return { ...transfer, role: name && roleOf(transfer.artifact, releases.get(name), histories.get(historyPath(name))?.value) };
  });
}

function roleOf(artifact, release, report) {
  const waves = release.waves.filter((wave) => wave.artifact === artifact);
  if (waves.length) {
    const state = stateOfRelease(release);
    if (state === "done") return { state: "active" };
    const where = waves.map((wave) => waveCalled(release, wave)).join(", ");
    const isActive = waves.every((wave) => wave.done === wave.machines);
    return { state: isActive ? "partly" : state, name: release.name, note: `${isActive ? "on" : "wanted on"} ${where}` };
  }
  const last = report?.history.activations.findLast((entry) => artifact.startsWith(entry.artifact));
  return { state: last?.rolled_back ? "undone" : "inactive" };
}

// A finished download says nothing of what runs, so the role of its version takes its place.
const shownState = (transfer) =>
  transfer.role && (stateOf(transfer) === "done" || transfer.role.state === "undone") ? transfer.role.state : stateOf(transfer);

const isUrgent = (transfer) => needsAction(transfer) && transfer.role?.state !== "undone";

export function Transfers() {
  const { value: transfers, error } = useTold("transfers", "swarm,publication");
  const value = useRoles(transfers);
  useMachines(MACHINES_MS);
  const isPublished = (transfer) =>
    value?.some((other) => other.artifact === transfer.artifact && other.references?.includes(transfer.reference));
  // the list of uploads is up to two seconds old: what is published meanwhile is a transfer
  const uploads = (useAsked("uploads", UPLOADS_MS).value ?? []).filter((transfer) => !isPublished(transfer));
  if (!value) return error ? html`<${Trouble} error=${error} />` : html`<${Waiting} what="transfers" />`;
  const urgent = value.filter(isUrgent);
  const others = value.filter((transfer) => !isUrgent(transfer));
  const running = value.filter((transfer) => stateOf(transfer) === "running");
  const away = awayMachines().length;
  return html`<main>
    <header class="page">
      <div>
        <h1>Transfers</h1>
        <p class="sub">
          ${urgent.length > 0 && html`<strong class="tone bad">${format.count(urgent.length)} with failures</strong>, `}
          ${away > 0 && html`<a class="tone bad" href=${link("members")}>${format.plural(away, "machine")} away</a>, `}
          ${uploads.length ? `${format.plural(uploads.length, "upload")} to the origin, ` : ""}
          ${running.length ? `${format.plural(running.length, "transfer")} under way, ` : ""}
          ${format.count(value.length)} known
        </p>
      </div>
      <${Copy} command=${strew("status")} path="transfers" />
    </header>
    <section class="panel">
      <${Table}
        label="transfers"
        rows=${[...uploads.map((transfer) => ({ ...transfer, state: "uploading" })), ...urgent, ...others]}
        keyOf=${(transfer) => transfer.state + transfer.artifact + transfer.reference + transfer.published_unix_s}
        empty="Nothing was published yet: strew push PATH NAME:TAG publishes a file or a folder."
        columns=${COLUMNS}
      />
    </section>
  </main>`;
}

const to = (transfer) => transfer.reference || transfer.artifact;

// The progress of a transfer: by bytes if they are known, else by machines.
const share = (transfer) => (transfer.total_bytes ? transfer.done_bytes / transfer.total_bytes : transfer.total ? transfer.done / transfer.total : 0);

// The bytes on all machines together, while they are on their way.
function bytes(transfer) {
  if (!transfer.total_bytes || transfer.done_bytes >= transfer.total_bytes) return "";
  const left = Number.isFinite(transfer.eta_s) ? `, ${format.seconds(transfer.eta_s)} left` : "";
  return `${format.size(transfer.done_bytes)} of ${format.size(transfer.total_bytes)}${left}`;
}

function Machines({ transfer }) {
  const problems = problemsOf(transfer);
  const isUpload = transfer.state === "uploading";
  if (!transfer.total && !problems.length) return html`<span class="empty">${transfer.is_retired ? "no longer kept" : "no machine follows it"}</span>`;
  const noted = problems.map(([tone, count, word], at) => html`${at > 0 && ", "}<strong class=${`tone ${tone}`}>${format.count(count)} ${word}</strong>`);
  if (!transfer.total) return noted;
  const text = isUpload ? "to the origin" : `${format.count(transfer.done)} of ${format.count(transfer.total)}`;
  const tone = transfer.failed ? "bad" : transfer.paused ? "warn" : transfer.done < transfer.total ? "going" : STATES[shownState(transfer)][2];
  return html`<span class="with-bar"><${Bar} part=${share(transfer)} tone=${tone} label=${text} /><span>${text}</span></span>
    ${noted}
    ${(isUpload || stateOf(transfer) === "running") && html`<small>${bytes(transfer)}</small>`}`;
}

function Standing({ transfer }) {
  const { note, name } = transfer.role ?? {};
  return html`<${State} state=${shownState(transfer)} />
    ${note && html` <small class="by"><a href=${link("releases", name)}>${note}</a></small>`}`;
}

const COLUMNS = [
  [
    "Transfer",
    (transfer) => html`${transfer.is_outside
        ? html`<span class="name">${transfer.reference}</span>`
        : html`<a class="name" href=${link("transfer", to(transfer))}>${transfer.reference || format.shortId(transfer.artifact)}</a>`}
      <small>${[transfer.name, ...(transfer.references ?? []).filter((name) => name !== transfer.reference)].join(" · ")}</small>`,
    "label",
  ],
  ["State", (transfer) => html`<${Standing} transfer=${transfer} />`],
  ["Downloaded by", (transfer) => html`<${Machines} transfer=${transfer} />`, "wide"],
  ["Size", (transfer) => format.size(transfer.size_bytes), "number"],
  ["Last done", (transfer) => format.exact(transfer.seconds_last), "number"],
  ["× bound", (transfer) => ratio(transfer.ratio_to_bound), "number"],
  ["Origin sent", (transfer) => ratio(transfer.origin_sent_ratio), "number"],
  ["Published", (transfer) => (transfer.state === "uploading" ? "" : format.ago(transfer.published_unix_s)), "number"],
  [
    "",
    (transfer) =>
      transfer.recorded && html`<a href=${link("report", transfer.artifact)}>report</a>`,
  ],
];
