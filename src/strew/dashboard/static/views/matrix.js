// The table of machines by names: the active version of each name on each machine.
import { hostOf, labelOf, nameOf } from "../live/machines.js";
import { link, show } from "../live/route.js";
import { useEach } from "../live/watching.js";
import * as format from "../parts/format.js";
import { html, useMemo } from "../parts/html.js";
import { Filter, Panel, STATES, Table } from "../parts/pieces.js";
import { activeIn, heard, machineIn, rankOf, stateOfRow, wantedIn } from "../parts/release.js";

const LOOK_MS = 2000;
const NAMES_SHOWN = 8;
const MACHINES_SHOWN = 100;

const inOrder = new Intl.Collator("en", { numeric: true }).compare;

// One request for each name: an answer for all names would end within the first few of a large fleet.
const pathOf = (name) => `releases?rows=1&name=${encodeURIComponent(name)}`;

export function Matrix({ names, wanted = "" }) {
  const columns = names.slice(0, NAMES_SHOWN);
  const answers = useEach(columns.map(pathOf), LOOK_MS);
  const machines = useMemo(() => byMachine([...answers.values()].flatMap(({ value }) => value?.rows ?? [])), [answers]);
  const found = useMemo(() => machines.filter((machine) => matches(machine, wanted.toLowerCase())), [machines, wanted]);
  const shown = found.slice(0, MACHINES_SHOWN);
  const error = [...answers.values()].find((answer) => answer.error)?.error;
  const notes = [
    shown.length < found.length && `${format.count(shown.length)} of ${format.plural(found.length, "machine")} shown`,
    columns.length < names.length && `${columns.length} of ${format.plural(names.length, "name")} shown`,
  ].filter(Boolean);
  const cut = columns.filter((name) => isCut(answers.get(pathOf(name))?.value));
  const empty = !answers.size ? "loading machines …" : wanted ? "No machine matches." : "No machine follows these names.";
  const filter = html`<${Filter} what="machines" text=${wanted} onText=${(machine) => show({ machine })} />`;
  return html`<${Panel} title="What runs where" note=${filter} className="matrix">
    ${error && html`<p class="partial">${error.message}: the table may be out of date</p>`}
    <${Table}
      label="machines by names"
      rows=${shown}
      keyOf=${(machine) => machine.id}
      empty=${empty}
      columns=${[
        ["Machine", (machine) => html`<${Who} machine=${machine} />`, "label"],
        ...columns.map((name) => [name, ({ rows }) => rows.has(name) && html`<${Cell} row=${rows.get(name)} />`, "named"]),
      ]}
    />
    ${notes.length > 0 && html`<p class="more">${notes.join(", ")}, those in trouble first: filter to see others</p>`}
    ${cut.length > 0 && html`<p class="more">too many machines follow ${cut.join(", ")} to list all: an empty cell may be one of them</p>`}
  <//>`;
}

const isCut = (answer) => answer && answer.rows.length < answer.total;

// Machines with their rows by name. The most urgent row of each decides their order.
function byMachine(rows) {
  const machines = new Map();
  for (const row of rows) {
    if (!machines.has(row.id)) machines.set(row.id, { ...machineIn(row), first: row, rank: Infinity, rows: new Map() });
    const machine = machines.get(row.id);
    machine.rows.set(row.name, row);
    machine.rank = Math.min(machine.rank, rankOf(row));
  }
  return [...machines.values()].sort((a, b) => a.rank - b.rank || inOrder(a.name, b.name) || inOrder(a.first.address, b.first.address));
}

// A filter finds a machine by its name, address, id or wave, and by a state or an active NAME:TAG.
function matches(machine, wanted) {
  if (!wanted) return true;
  const cells = [...machine.rows.values()].map((row) => `${row.name}:${activeIn(row)} ${STATES[stateOfRow(row)][1]}`);
  const words = [nameOf(machine), format.address(hostOf(machine.host), machine.port), machine.id, machine.first.wave, ...cells];
  return words.join(" ").toLowerCase().includes(wanted);
}

function Who({ machine }) {
  const { wave, is_away: isAway } = machine.first;
  return html`<a class="name" href=${link("machine", machine.id)} title=${nameOf(machine)}>${labelOf(machine) || format.shortId(machine.id)}</a>
    ${wave && html` <span class="note">${wave}</span>`}
    ${isAway && html` <small>last heard ${heard(machine.first)}</small>`}`;
}

function Cell({ row }) {
  const state = stateOfRow(row);
  const [sign, text, tone] = STATES[state];
  const more = [state !== "done" && text, wantedIn(row) && `should be ${wantedIn(row)}`].filter(Boolean).join(", ");
  return html`<span class=${`cell ${tone}`} title=${row.reason || undefined}>
    <i role="img" aria-label=${text}>${sign}</i> <span class="name">${activeIn(row)}</span>${more && html` <small>${more}</small>`}
  </span>`;
}
