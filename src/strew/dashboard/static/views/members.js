// The machines of the fleet, those that are away or have problems first, and the state of gossip and hash table.
import { awayMachines, diskTone, hostOf, useMachines } from "../live/machines.js";
import { useAsked } from "../live/watching.js";
import { Copy, strew } from "../parts/copy.js";
import * as format from "../parts/format.js";
import { html, useState } from "../parts/html.js";
import { Figure, Filter, MachineName, Panel, State, Table, Trouble, Version, Waiting } from "../parts/pieces.js";

const LOOK_MS = 2000;
const NODES_MS = 5000;
const ROWS_SHOWN = 400;

export function Members() {
  const { value, error } = useAsked("members", LOOK_MS);
  const nodes = useMachines(NODES_MS);
  if (!value) return error ? html`<${Trouble} error=${error} />` : html`<${Waiting} what="machines" />`;
  const machines = joined(value, nodes, awayMachines());
  return html`<main>
    <header class="page">
      <div>
        <h1>Machines</h1>
        <p class="sub">as the process at ${format.address(value.host, value.port)} sees them${value.zone ? `, in zone ${value.zone}` : ""}</p>
        ${error && html`<p class="partial">${error.message}: showing earlier data</p>`}
      </div>
      <${Copy} command=${strew("status")} path="nodes" />
    </header>
    <${Summary} machines=${machines} />
    <${Limits} machines=${machines} />
    <${List} machines=${machines} count=${Math.max(value.member_count, machines.length)} own=${value.id} />
    <details class="panel">
      <summary>How this process finds the others</summary>
      <div class="pair">
        <${Gossip} gossip=${value.gossip} members=${value.members} />
        <${HashTable} table=${value.dht} />
      </div>
    </details>
  </main>`;
}

const SILENT = { away: 4, dead: 3.5, suspect: 3, left: 1 };

// Machines that follow names and are away, members known from gossip, merged with their announces, and
// nodes that only announce.
function joined({ members }, nodes, away) {
  const all = away.map((machine) => ({ ...machine, state: "away", met: true, since_s: null }));
  const known = new Set(away.map((machine) => machine.id));
  for (const member of members) {
    if (!known.has(member.id)) all.push({ ...nodes.get(member.id), ...member });
    known.add(member.id);
  }
  for (const node of nodes.values()) {
    if (!known.has(node.id)) all.push({ ...node, state: "alive", met: true, since_s: Date.now() / 1000 - node.up_s });
  }
  const weight = (machine) => SILENT[machine.state] ?? (machine.trouble ? 2 : diskTone(machine) ? 1.5 : 0);
  return all.sort((a, b) => weight(b) - weight(a));
}

function Summary({ machines }) {
  const living = machines.filter((machine) => machine.state === "alive");
  const away = machines.filter((machine) => machine.state === "away");
  const silent = machines.filter((machine) => machine.state === "dead" || machine.state === "suspect");
  const running = machines.filter((machine) => machine.state === "alive" || machine.is_refused);
  const troubled = running.filter((machine) => machine.trouble);
  const part = (machine) => machine.free_bytes / machine.disk_bytes;
  const [fullest] = living.filter((machine) => machine.disk_bytes).sort((a, b) => part(a) - part(b));
  const versions = new Map();
  for (const { version } of running) if (version) versions.set(version, (versions.get(version) ?? 0) + 1);
  const [most, ...others] = [...versions].sort((a, b) => b[1] - a[1]);
  const unnamed = running.filter((machine) => machine.is_refused && !machine.version); // it has not announced yet
  if (unnamed.length) others.push(["another", unnamed.length]);
  return html`<section class="panel figures row" aria-label="numbers"><dl>
    <${Figure} name="Alive" value=${format.count(living.length)} note="including this one" />
    <${Figure} name="Away" value=${format.count(away.length)} tone=${away.length ? "bad" : ""} note="but follow names" />
    <${Figure} name="Silent" value=${format.count(silent.length)} tone=${silent.length ? "bad" : ""} note="dead or suspect" />
    <${Figure} name="With errors" value=${format.count(troubled.length)} tone=${troubled.length ? "bad" : ""} note="failed or paused" />
    ${fullest && html`<${Figure} name="Fullest disk" value=${format.percent(1 - part(fullest))} tone=${diskTone(fullest)} note=${`${format.size(fullest.free_bytes)} free`} />`}
    ${most && html`<${Figure} name="Version of strew" value=${html`<${Version} version=${most[0]} />`} tone=${others.length ? "long warn" : "long"} note=${others.map(([version, many]) => `${version} on ${many}`).join(", ") || "everywhere"} />`}
  </dl></section>`;
}

// The lowest site-rate in a site holds for all its machines.
function Limits({ machines }) {
  const sites = new Map();
  for (const machine of machines) {
    const rate = machine.site_rate_bytes_per_s;
    if (!machine.site || !rate) continue;
    const known = sites.get(machine.site);
    if (!known || rate < known.rate) sites.set(machine.site, { name: machine.site, rate, by: [machine] });
    else if (rate === known.rate) known.by.push(machine);
  }
  if (!sites.size) return null;
  const setBy = ({ by }) => html`<${MachineName} machine=${by[0]} />${by.length > 1 && html` <small>and ${format.count(by.length - 1)} more</small>`}`;
  return html`<${Panel} title="Rate limits of sites" note="the lowest site-rate in a site holds">
    <${Table}
      label="rate limits of sites"
      rows=${[...sites.values()].sort((a, b) => a.name.localeCompare(b.name))}
      keyOf=${(site) => site.name}
      columns=${[
        ["Site", (site) => site.name, "named"],
        ["Limit", (site) => format.rate(site.rate), "number"],
        ["Set by", setBy, "label"],
      ]}
    />
  <//>`;
}

function Gossip({ gossip, members }) {
  if (!gossip) return html`<${Panel} title="Gossip"><p class="empty">This process does not use gossip.</p><//>`;
  const many = (state) => members.filter((member) => member.state === state).length;
  const health = gossip.health === 0 ? "healthy" : `slow (score ${gossip.health})`;
  return html`<${Panel} title="Gossip" note=${gossip.joined ? "joined" : "not joined yet"} className="figures row">
    <dl>
      <${Figure} name="Alive" value=${format.count(gossip.living + 1 - gossip.suspects)} note="including this one" />
      <${Figure} name="Suspect" value=${format.count(gossip.suspects)} tone=${gossip.suspects ? "warn" : ""} note="do not answer" />
      <${Figure} name="Gone" value=${format.count(many("dead") + many("left"))} note=${`${format.count(many("left"))} left, ${format.count(many("dead"))} died`} />
      <${Figure} name="No direct contact" value=${format.count(gossip.strangers)} note="known from others only" />
      <${Figure} name="This process" value=${health} note=${gossip.refutations ? `refuted ${format.plural(gossip.refutations, "suspicion")}` : "never suspected"} tone=${gossip.health ? "warn" : ""} />
      <${Figure} name="Round trip" value=${gossip.rtt_s ? `${(1000 * gossip.rtt_s).toFixed(1)} ms` : format.DASH} note="of a probe" />
      <${Figure} name="Names" value=${format.count(gossip.names)} note=${gossip.conflicts.length ? `${format.count(gossip.conflicts.length)} in conflict` : "no conflict"} tone=${gossip.conflicts.length ? "bad" : ""} />
      <${Figure} name="Rumours" value=${format.count(gossip.rumours)} note="waiting to be sent" />
    </dl>
  <//>`;
}

function HashTable({ table }) {
  if (!table) return html`<${Panel} title="Hash table"><p class="empty">This process does not use it.</p><//>`;
  const answered = table.records.length
    ? table.records.reduce((sum, record) => sum + record.seconds, 0) / table.records.length
    : null;
  return html`<${Panel} title="Hash table" note=${table.joined ? "joined" : "not joined yet"} className="figures row">
    <dl>
      <${Figure} name="Contacts" value=${format.count(table.size)} note=${`in ${format.plural(table.buckets.length, "bucket")}`} />
      <${Figure} name="Stored records" value=${format.count(table.stored_providers)} note=${`for ${format.plural(table.stored_keys, "key")}`} />
      <${Figure} name="Provided keys" value=${format.count(table.provided.length)} note=${providedNote(table)} />
      <${Figure} name="Lookups" value=${format.count(table.ended)} note=${`${format.count(table.searches)} running`} />
      <${Figure} name="Lookup time" value=${answered === null ? format.DASH : `${Math.round(1000 * answered)} ms`} note="mean of the last ones" />
      <${Figure} name="Round trip" value=${table.round_trip_s ? `${(1000 * table.round_trip_s).toFixed(1)} ms` : format.DASH} note=${`${format.count(table.queries)} pending queries`} />
    </dl>
    <div class="buckets" role="img" aria-label=${`contacts by distance, furthest first: ${table.buckets.join(", ")}`}>
      ${table.buckets.map((many) => html`<span title=${format.plural(many, "contact")} style=${{ height: `${Math.max(4, many * 4)}px` }}></span>`)}
    </div>
    <p class="more">contacts by distance, farthest bucket first</p>
  <//>`;
}

function providedNote(table) {
  if (!table.provided.length) return "";
  const least = Math.min(...table.provided.map(([, storedBy]) => storedBy));
  return `each stored by at least ${format.plural(least, "node")}`;
}

function List({ machines, count, own }) {
  const [wanted, want] = useState("");
  const matches = (machine) =>
    [machine.name, `${hostOf(machine.host)}:${machine.port}`, machine.zone, machine.site, machine.state, machine.version, machine.trouble, machine.id]
      .join(" ")
      .toLowerCase()
      .includes(wanted.toLowerCase());
  const found = machines.filter(matches);
  const shown = found.slice(0, ROWS_SHOWN);
  const filter = html`<${Filter} what="machines" text=${wanted} onText=${want} />`;
  return html`<${Panel} title=${format.plural(count, "machine")} note=${filter}>
    <${Table}
      label="machines"
      rows=${shown}
      keyOf=${(machine) => machine.id}
      empty="No machine matches."
      columns=${[
        ["Machine", (machine) => html`<${MachineName} machine=${machine} />${machine.id === own ? html` <small>this one</small>` : ""}`, "label"],
        ["State", (machine) => html`<${State} state=${machine.is_refused ? "refused" : machine.state} />${machine.state === "away" ? html` <small>for ${format.seconds(machine.away_s)}</small>` : ""}${!machine.met && machine.id !== own && machine.state === "alive" ? html` <small>no direct contact</small>` : ""}`],
        ...(shown.some((machine) => machine.trouble)
          ? [["Errors", (machine) => machine.trouble && html`<span class="tone bad">${machine.trouble}</span>`, "text"]]
          : []),
        ["Disk free", (machine) => machine.disk_bytes > 0 && html`<span class=${`tone ${diskTone(machine)}`}>${format.size(machine.free_bytes)}</span>`, "number"],
        ["strew", (machine) => machine.version && html`<${Version} version=${machine.version} />`, "version"],
        ["Site", (machine) => machine.site, "named"],
        ["Zone", (machine) => machine.zone, "named"],
        ["Follows", (machine) => format.follows(machine.follows), "named"],
        ["Started", (machine) => format.ago(machine.since_s), "number"],
      ]}
    />
    ${shown.length < found.length && html`<p class="more">${format.count(shown.length)} of ${format.count(found.length)} shown: filter to see others</p>`}
  <//>`;
}
