// The machines that lag, with the cause and the remedy.
import { rateIn } from "../live/board.js";
import * as format from "../parts/format.js";
import { html } from "../parts/html.js";
import { Cause, MachineName, Panel, Table } from "../parts/pieces.js";

const SHOWN_MAX = 30;

export function Stragglers({ board }) {
  const all = board.stragglers();
  const shown = all.slice(0, SHOWN_MAX);
  const note = all.length ? format.plural(all.length, "machine") : "";
  return html`<${Panel} title="Stragglers" note=${note} className="stragglers">
    <${Table}
      label="stragglers"
      rows=${shown}
      keyOf=${(machine) => machine.id}
      empty=${board.progress.over ? "None: every machine is done." : "None: every machine keeps up with the others."}
      columns=${[
        [
          "Machine",
          (machine) => html`<${MachineName} machine=${machine} zone=${board.placeOf(machine)} />`,
          "label",
        ],
        ["Has", (machine) => format.progress(board.share(machine)), "number"],
        ["Rate", (machine) => format.rate(rateIn(machine)), "number"],
        [
          "Cause, and what is done about it",
          (machine) => html`<${Cause} cause=${machine.cause} /> <span class="why">${machine.why}</span>
            ${machine.remedy && html`<small class="remedy">${machine.remedy}</small>`}`,
          "text",
        ],
      ]}
    />
    ${all.length > shown.length &&
    html`<p class="more">and ${format.count(all.length - shown.length)} more: sort the map by trouble to see all</p>`}
  <//>`;
}

// Notes of machines about the installation, such as where older files were moved.
export function Notes({ board }) {
  const all = board.notes();
  if (!all.length) return null;
  return html`<${Panel} title="Notes" note=${format.plural(all.length, "machine")}>
    <${Table}
      label="notes"
      rows=${all.slice(0, SHOWN_MAX)}
      keyOf=${(machine) => machine.id}
      columns=${[
        ["Machine", (machine) => html`<${MachineName} machine=${machine} />`, "label"],
        [
          "Note",
          (machine) => html`<span class="why">${machine.why}</span>
            ${machine.remedy && html`<small class="remedy">${machine.remedy}</small>`}`,
          "text",
        ],
      ]}
    />
  <//>`;
}
