// The progress of each site and each zone, so that a slow branch or rack shows as one row. The
// terminal has the same figures in strew/telemetry/areas.py.
import { SITE_LINK, linkShare, rateIn, receivedShare } from "../live/board.js";
import { show } from "../live/route.js";
import * as format from "../parts/format.js";
import { html } from "../parts/html.js";
import { ratio } from "../parts/numbers.js";
import { Bar, Panel, Table } from "../parts/pieces.js";

const SHOWN_MAX = 12;

// If more copies than this entered a site, its link carried much for nothing.
const TOO_MANY = 1.5;

export function Sites({ board }) {
  const all = placesOf(board, (machine) => machine.site);
  if (!all.some((site) => site.name)) return null;
  const name = (site) => html`<${Name} name=${site.name} otherwise="unknown" />
    ${site.hasOrigin && html` <small>origin</small>`}${site.waits && html` <small>waits for its link</small>`}`;
  const copies = ({ copies }) =>
    ratio(copies) !== format.DASH &&
    html`<span class=${`tone ${copies > TOO_MANY ? "warn" : ""}`} title="Bytes from other sites, as a multiple of what this one needed">${ratio(copies)}</span>`;
  return html`<${Places} title="Sites" places=${all} first=${["Site", name]} more=${[["Entered", copies, "number"]]} />`;
}

export function Zones({ board }) {
  const all = placesOf(board, (machine) => board.zones[machine.zone_index]).filter((zone) => zone.total > 0);
  const sites = new Set(board.machines.map((machine) => machine.site));
  if (all.length < 2 || all.every((zone) => !zone.name || sites.has(zone.name))) return null;
  const name = (zone) => html`<${Name} name=${zone.name} otherwise="no zone" />`;
  return html`<${Places} title="Zones" places=${all} first=${["Zone", name]} />`;
}

function Name({ name, otherwise }) {
  return html`<button class="as-link" onClick=${() => show({ zone: name, zoom: "" })}>${name || otherwise}</button>`;
}

function Places({ title, places, first, more = [] }) {
  const note = places.length > SHOWN_MAX ? `the slowest ${SHOWN_MAX} of ${places.length}` : "slowest first";
  return html`<${Panel} title=${title} note=${note}>
    <${Table}
      label=${title.toLowerCase()}
      rows=${places.slice(0, SHOWN_MAX)}
      keyOf=${(place) => place.name}
      columns=${[
        first,
        ["Machines", (place) => place.total > 0 && `${format.count(place.done)} / ${format.count(place.total)}`, "number"],
        [
          "Bytes in place",
          (place) => html`<span class="with-bar"><${Bar} part=${place.part} tone=${place.part >= 1 ? "good" : "going"} />
            <span>${format.progress(place.part)}</span></span>`,
          "wide",
        ],
        ["Receives", (place) => place.done < place.total && format.rate(place.rate), "number"],
        ...more,
        ["Last", (place) => format.exact(place.last), "number"],
        ["Lag", (place) => (place.lagging ? format.count(place.lagging) : format.DASH), "number"],
      ]}
    />
  <//>`;
}

// The places in which a machine is running, the slowest first.
function placesOf(board, nameOf) {
  const groups = new Map();
  for (const machine of board.machines) {
    const name = nameOf(machine) ?? "";
    if (!groups.has(name)) groups.set(name, []);
    groups.get(name).push(machine);
  }
  return [...groups]
    .filter(([, machines]) => machines.some((machine) => !machine.isGone))
    .map(([name, machines]) => placeOf(board, name, machines))
    .sort((a, b) => a.part - b.part || (b.last ?? 0) - (a.last ?? 0) || a.name.localeCompare(b.name));
}

const sum = (machines, field) => machines.reduce((total, machine) => total + (machine[field] ?? 0), 0);

function placeOf(board, name, machines) {
  const counted = machines.filter((machine) => !machine.is_origin && !machine.isGone);
  const done = counted.filter((machine) => machine.isDone);
  const last = done.reduce((latest, machine) => Math.max(latest, machine.done_s ?? 0), 0);
  const usual = linkShare(sum(counted, "received_bytes"), sum(counted, "received_saved_bytes"));
  const onLink = (machine, bytes) => bytes * (machine.received_bytes ? receivedShare(machine) : usual);
  const wanted = counted
    .map((machine) => onLink(machine, machine.isDone ? machine.received_bytes : board.size_bytes - machine.reused_bytes))
    .filter((bytes) => bytes > 0)
    .sort((a, b) => a - b);
  // gossip carries no byte counts: without a tracker, a process knows only its own
  const begun = counted.filter((machine) => machine.have_chunks);
  const isKnown = 2 * begun.filter((machine) => machine.received_bytes || machine.reused_bytes).length > begun.length;
  const whole = counted.length * board.chunk_count;
  return {
    name,
    hasOrigin: machines.some((machine) => machine.is_origin),
    total: counted.length,
    done: done.length,
    part: whole ? sum(counted, "have_chunks") / whole : 1,
    rate: counted.reduce((total, machine) => total + rateIn(machine), 0),
    last: last && done.length === counted.length ? last : null,
    copies: name && isKnown && wanted.length ? sum(machines, "entered_bytes") / wanted[wanted.length >> 1] : null,
    lagging: counted.filter((machine) => machine.lags).length,
    waits: counted.some((machine) => machine.why === SITE_LINK && !machine.isDone),
  };
}
