// One machine: its active versions, artifacts, neighbours and events.
import { PieceBar } from "../drawings/piecebar.js";
import { rateIn, rateOut } from "../live/board.js";
import { diskTone, hostOf, machineOf, nameOf, useMachines } from "../live/machines.js";
import { link } from "../live/route.js";
import { useAsked } from "../live/watching.js";
import { Copy, curl } from "../parts/copy.js";
import * as format from "../parts/format.js";
import { html } from "../parts/html.js";
import { Bar, Cause, Figure, MachineName, Panel, State, Table, Trouble, Version, Waiting } from "../parts/pieces.js";
import { Rows } from "../parts/release.js";

const LOOK_MS = 1000;
const ROWS_MS = 2000;
const ROWS_SHOWN = 200;

const NO_REPORTS = { node: null, swarms: [], neighbours: [], bans: [], events: [] };

const DOWN_TEXT = {
  starting: "starting: no manifest or no neighbour yet",
  receiving: "receiving",
  asked: "requested, nothing received yet",
  unoffered: "neighbours have chunks, but do not offer them",
  nowhere: "no neighbour has the missing chunks",
  storing: "waiting for the disk or for hashing",
  finishing: "installing",
};
const UP_TEXT = {
  sending: "sending",
  unwanted: "has nothing that others lack",
  unanswered: "others do not request what it has",
  limited: "at the configured rate limit",
};

export function Machine({ subject }) {
  useMachines();
  const path = `nodes/${encodeURIComponent(subject)}`;
  const { value: reported, error } = useAsked(path, LOOK_MS);
  // of a machine that is away, only its earlier reports are known, or who it is
  const last = machineOf(subject);
  const value = reported ?? (error?.status === 404 && last ? NO_REPORTS : null);
  if (!value) return error ? html`<${Trouble} error=${error} />` : html`<${Waiting} what="the machine" />`;
  const node = value.node ? { ...value.node, ...value.node.machine } : { ...last, id: subject, follows: last?.follows ?? [] };
  const address = node.host ? format.address(hostOf(node.host), node.port) : "";
  return html`<main>
    <header class="page">
      <div>
        <h1>${nameOf(node) || format.shortId(subject)} ${value.cause && html`<${Cause} cause=${value.cause} />`}</h1>
        <p class="sub">
          ${node.name ? `${address} · ` : ""}${node.site ? `site ${node.site} · ` : ""}${node.zone ? `zone ${node.zone} · ` : ""}
          ${node.follows.length > 0 && `follows ${format.follows(node.follows)} · `}
          ${value.node ? `up for ${format.seconds(node.up_s)}` : html`<strong class="tone bad">away${node.away_s ? ` for ${format.seconds(node.away_s)}` : ""}</strong>`} ·${" "}
          node <code>${format.shortId(node.id)}</code>
        </p>
        ${node.is_refused && html`<p class="why">${node.trouble}</p>`}
        ${value.why && html`<p class="why">${value.why}${value.remedy && html` <span class="remedy">${value.remedy}</span>`}</p>`}
        ${error && value === reported && html`<p class="partial">${error.message}: showing earlier data</p>`}
      </div>
      <${Copy} command=${curl(path)} path=${path} />
    </header>
    <section class="panel figures row" aria-label="numbers"><dl>
      <${Figure} name="Last contact" value=${`${format.seconds(value.silent_s ?? node.away_s)} ago`} note=${node.lease_s !== undefined ? `lease expires in ${format.seconds(node.lease_s)}` : ""} />
      <${Figure} name="Artifacts" value=${format.count(node.complete)} note=${`complete, of ${format.count(node.holdings)}`} />
      ${node.version && html`<${Figure} name="strew" value=${html`<${Version} version=${node.version} />`} note="version" tone="long" />`}
      ${node.disk_bytes > 0 &&
      html`<${Figure} name="Disk" value=${format.size(node.free_bytes)} note=${`free of ${format.size(node.disk_bytes)}`} tone=${diskTone(node)} />`}
      <${Figure} name="Receives" value=${format.rate(total(value, rateIn))} />
      <${Figure} name="Sends" value=${format.rate(total(value, rateOut))} />
    </dl></section>
    <${Active} id=${subject} />
    ${value.swarms.map((swarm) => html`<${Part} key=${swarm.artifact} swarm=${swarm} />`)}
    <div class="pair">
      <${Neighbours} value=${value} />
      <${Events} value=${value} />
    </div>
  </main>`;
}

const total = (value, rateOf) => value.swarms.reduce((all, swarm) => all + (rateOf(swarm) || 0), 0);

function Active({ id }) {
  const { value, error } = useAsked(`releases?rows=1&machine=${encodeURIComponent(id)}`, ROWS_MS);
  if (!value?.total && !error) return null;
  const rows = (value?.rows ?? []).slice(0, ROWS_SHOWN);
  return html`<${Panel} title="Active versions">
    ${error && html`<p class="partial">${error.message}</p>`}
    <${Rows} label="active versions" rows=${rows} hasMachines=${false} />
    ${rows.length < value?.total && html`<p class="more">${format.count(rows.length)} of ${format.plural(value.total, "name")} shown, failures first</p>`}
  <//>`;
}

function Part({ swarm }) {
  const share = swarm.chunk_count ? swarm.have_chunks / swarm.chunk_count : 0;
  const title = html`<a href=${link("transfer", swarm.reference || swarm.artifact)}>${swarm.reference || format.shortId(swarm.artifact)}</a>`;
  const chunks = `${format.count(swarm.have_chunks)} of ${format.plural(swarm.chunk_count, "chunk")}`;
  return html`<section class="panel" aria-label=${swarm.reference || swarm.artifact}>
    <header><h2>${title} <${State} state=${swarm.state} origin=${swarm.origin} /></h2>
      <div class="note">${format.progress(share)} · ${chunks} · ↓ ${format.rate(rateIn(swarm))} · ↑ ${format.rate(rateOut(swarm))}</div></header>
    ${swarm.reason && html`<p class="why">${swarm.reason}</p>`}
    ${swarm.cells && html`<${PieceBar} cells=${swarm.cells} label=${chunks} />`}
    <div class="pair tight">
      <${Shares} title="Its downlink" shares=${swarm.down} text=${DOWN_TEXT} busy="receiving" />
      <${Shares} title="Its uplink" shares=${swarm.up} text=${UP_TEXT} busy="sending" />
    </div>
  </section>`;
}

function Shares({ title, shares, text, busy }) {
  const parts = Object.entries(shares ?? {})
    .map(([name, part]) => [name.toLowerCase(), part])
    .filter(([, part]) => part >= 0.005)
    .sort((a, b) => b[1] - a[1]);
  if (!parts.length) return null;
  return html`<table class="causes"><caption>${title}</caption><tbody>
    ${parts.map(
      ([name, part]) => html`<tr><th scope="row">${text[name] ?? name}</th>
        <td class="bar-cell"><${Bar} part=${part} tone=${name === busy ? "good" : "idle"} /></td>
        <td class="number">${format.percent(part)}</td></tr>`,
    )}
  </tbody></table>`;
}

function Neighbours({ value }) {
  const rows = [...value.neighbours].sort(
    (a, b) => b.sent_bytes + b.received_bytes - a.sent_bytes - a.received_bytes,
  );
  return html`<${Panel} title="Neighbours" note="average rates of the last 10 s">
    <${Table}
      label="neighbours"
      rows=${rows}
      keyOf=${(neighbour) => neighbour.id}
      empty="This machine sent and received no chunks in the last 10 s."
      columns=${[
        ["Machine", (neighbour) => html`<${MachineName} machine=${neighbour} zone=${neighbour.zone} />`, "label"],
        ["Received from", (neighbour) => format.rate(neighbour.received_bytes / 10), "number"],
        ["Sent to", (neighbour) => format.rate(neighbour.sent_bytes / 10), "number"],
      ]}
    />
    ${value.bans.length > 0 &&
    html`<h3>Banned</h3>
      <${Table}
        label="bans"
        rows=${value.bans}
        keyOf=${(ban) => ban.id}
        columns=${[
          ["Machine", (ban) => html`<a href=${link("machine", ban.id)}>${format.shortId(ban.id)}</a>`],
          ["Why", (ban) => ban.reason, "text"],
          ["For", (ban) => format.seconds(ban.for_s), "number"],
        ]}
      />`}
  <//>`;
}

function Events({ value }) {
  return html`<${Panel} title="Events" note="newest first">
    ${value.events.length
      ? html`<ol class="events">
          ${value.events.map(
            (event) => html`<li><time>${format.clock(event.at_unix_s)}</time><span>${event.text}</span></li>`,
          )}
        </ol>`
      : html`<p class="empty">No events yet.</p>`}
  <//>`;
}
