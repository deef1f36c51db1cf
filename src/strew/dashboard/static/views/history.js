// The history of a name: its activations, and who changed what.
import { link } from "../live/route.js";
import { useAsked } from "../live/watching.js";
import * as format from "../parts/format.js";
import { html } from "../parts/html.js";
import { Panel, State, Table } from "../parts/pieces.js";
import { Changes } from "./changes.js";

const LOOK_MS = 5000;

export function History({ name }) {
  const { value, error } = useAsked(`histories/${name}?held=1`, LOOK_MS);
  const reason = error?.status === 403 ? `The history needs a token for all tags of ${name}.` : error?.message;
  if (!value) return error && html`<${Panel} title="History"><p class="empty">${reason}</p><//>`;
  return html`<div class="pair">
    <${Panel} title="History" note="newest first"><${Activations} name=${name} report=${value} /><//>
    <${Panel} title=${`Who changed ${name}`}><${Changes} name=${name} changes=${value.changes} /><//>
  </div>`;
}

function Activations({ name, report }) {
  const rows = report.history.activations.map((entry, place) => ({ ...entry, place })).reverse();
  const active = rows.find((entry) => !entry.partial);
  const way = rows.find((entry) => !entry.partial && !entry.rolled_back && entry.artifact === report.rollback);
  const remarks = (entry) =>
    [
      (entry === active || entry === rows[0]) && "active",
      entry.partial && "some waves only",
      entry.rolled_back && "rolled back",
      entry.aborted && "aborted",
      entry.removed && "removed",
      entry === way && (way === rows[0] ? "rollback stays here" : "rollback leads here"),
    ].filter(Boolean);
  const version = (entry) => entry.tag || format.shortId(entry.artifact);
  return html`<${Table}
    label=${`history of ${name}`}
    rows=${rows}
    keyOf=${(entry) => entry.place}
    empty="No activation is known."
    columns=${[
      ["Version", (entry) => (entry.removed ? version(entry) : html`<a href=${link("transfer", entry.artifact)}>${version(entry)}</a>`), "named"],
      ["Result", (entry) => (entry.result === "unknown" ? "unknown" : html`<${State} state=${entry.result} />`)],
      ["Note", (entry) => remarks(entry).join(", "), "text"],
      ["Activated", (entry) => format.ago(entry.activated_s), "number"],
    ]}
  />`;
}
