// Components that several views use.
import { CAUSES } from "../live/board.js";
import { hostOf, nameOf } from "../live/machines.js";
import { link } from "../live/route.js";
import * as format from "./format.js";
import { html } from "./html.js";
import { machinesOf } from "./numbers.js";

// A machine's name, followed by its address and zone.
export function MachineName({ machine, zone = "", isLink = true }) {
  const at = machine.host ? format.address(hostOf(machine.host), machine.port) : "";
  const name = nameOf(machine) || format.shortId(machine.id);
  const more = [name === at || name === hostOf(machine.host) ? "" : at, zone].filter(Boolean).join(" · ");
  return html`${isLink ? html`<a class="name" href=${link("machine", machine.id)}>${name}</a>` : html`<strong>${name}</strong>`}
    ${more && html` <small>${more}</small>`}`;
}

export function Panel({ title, note, children, className = "", id }) {
  return html`<section class=${`panel ${className}`} id=${id} aria-label=${title}>
    ${title && html`<header><h2>${title}</h2>${note && html`<div class="note">${note}</div>`}</header>`}
    ${children}
  </section>`;
}

export function Figure({ name, value, note, tone = "", title }) {
  return html`<div class=${`figure ${tone}`} title=${title}>
    <dt>${name}</dt>
    <dd>${value}${note && html`<small>${note}</small>`}</dd>
  </div>`;
}

// A version, which may have a time of 14 digits: it can break before that.
export function Version({ version }) {
  const [release, time] = version.split(".dev");
  return time === undefined ? version : html`${release}.dev<wbr />${time}`;
}

// [sign, text, tone] of each state.
export const STATES = {
  seeding: ["✓", "has it", "good"],
  done: ["✓", "done", "good"],
  partly: ["✓", "active", "idle"],
  succeeded: ["✓", "succeeded", "good"],
  fetching: ["↓", "fetching", "going"],
  running: ["↓", "under way", "going"],
  uploading: ["↑", "uploading", "going"],
  waiting: ["…", "waiting", "idle"],
  paused: ["Ⅱ", "paused", "warn"],
  failed: ["✕", "failed", "bad"],
  partial: ["!", "incomplete", "warn"],
  rolling: ["→", "rolling out", "going"],
  mixed: ["≠", "mixed", "going"],
  stopped: ["Ⅱ", "stopped", "warn"],
  unused: ["–", "no machine", "idle"],
  active: ["✓", "active", "good"],
  inactive: ["–", "not active", "idle"],
  undone: ["←", "rolled back", "idle"],
  pending: ["→", "pending", "going"],
  hook: ["…", "hook runs", "going"],
  unheard: ["?", "away", "warn"],
  away: ["✕", "away", "bad"],
  refused: ["✕", "refused", "bad"],
  gone: ["–", "gone", "idle"],
  alive: ["●", "alive", "good"],
  suspect: ["?", "suspect", "warn"],
  dead: ["✕", "dead", "bad"],
  left: ["–", "left", "idle"],
};

export function State({ state, origin = false }) {
  const [sign, text, tone] = origin ? ["◆", "origin", "origin"] : (STATES[state] ?? ["", state, "idle"]);
  return html`<span class=${`state ${tone}`}><i aria-hidden="true">${sign}</i>${text}</span>`;
}

export function Cause({ cause }) {
  if (!cause) return null;
  const known = CAUSES[cause];
  const tone = known && known.weight >= 5 ? "bad" : "warn";
  return html`<span class=${`cause ${tone}`}>${known?.text ?? cause}</span>`;
}

// A bar with the machines of a fleet by state. Those that fetch show their common progress.
export function FleetBar({ progress, sizeBytes }) {
  const { total, done, fetching } = progress;
  const underWay = Math.max(0, progress.done_bytes - done * sizeBytes);
  const part = Math.min(1, underWay / Math.max(1, fetching * sizeBytes));
  const parts = machinesOf(progress).filter(([tone]) => tone !== "idle");
  const label = parts.map(([, many, word]) => `${many} ${word}`).join(", ") || "none yet";
  return html`<div class="fleet-bar" role="img" aria-label=${`of ${total} machines ${label}`}>
    ${parts.map(
      ([tone, many]) =>
        html`<span class=${tone} style=${{ width: `${(100 * many) / Math.max(total, 1)}%` }}>
          ${tone === "going" && html`<b style=${{ width: `${100 * part}%` }}></b>`}
        </span>`,
    )}
  </div>`;
}

export function Bar({ part, tone = "going", label }) {
  const width = `${(100 * Math.min(1, Math.max(0, part || 0))).toFixed(2)}%`;
  return html`<span class="bar" role="img" aria-label=${label ?? format.percent(part)}>
    <span class=${tone} style=${{ width }}></span>
  </span>`;
}

export function Filter({ what, text = "", onText }) {
  return html`<input type="search" aria-label=${`filter ${what}`} placeholder=${`Filter ${what}`} value=${text} onInput=${(event) => onText(event.target.value)} />`;
}

export function Legend({ entries }) {
  return html`<ul class="legend">
    ${entries.map(([tone, text]) => html`<li><i class=${tone} aria-hidden="true"></i>${text}</li>`)}
  </ul>`;
}

export function Trouble({ error }) {
  return html`<div class="trouble" role="alert">
    <strong>${{ 403: "Not allowed", 404: "Not found" }[error.status] ?? "No answer"}</strong>
    <p>${error.message}</p>
    ${error.hint && html`<p class="hint">${error.hint}</p>`}
  </div>`;
}

export function Waiting({ what }) {
  return html`<p class="waiting-for" role="status">loading ${what} …</p>`;
}

// A table. A column is [name, cell(row), class]; one without any content is left out. On a phone each
// row is a card without empty cells.
export function Table({ columns, rows, keyOf, label, empty }) {
  if (!rows.length) return html`<p class="empty">${empty}</p>`;
  const isBlank = (shown) => !shown || shown === format.DASH;
  const cells = columns.map(([, show]) => rows.map(show));
  const kept = columns.map((column, at) => [column, cells[at]]).filter(([, shown]) => !shown.every(isBlank));
  return html`<div class="table"><table aria-label=${label}>
    <thead><tr>${kept.map(([[name, , kind]]) => html`<th scope="col" class=${kind}>${name}</th>`)}</tr></thead>
    <tbody>
      ${rows.map(
        (row, place) => html`<tr key=${keyOf(row)}>
          ${kept.map(
            ([[name, , kind = ""], shown]) =>
              html`<td class=${isBlank(shown[place]) ? `${kind} blank` : kind} data-name=${name}>${shown[place]}</td>`,
          )}
        </tr>`,
      )}
    </tbody>
  </table></div>`;
}
