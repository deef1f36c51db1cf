// Who published, activated, rolled back or removed the versions of a name, the last change first.
import * as format from "../parts/format.js";
import { html } from "../parts/html.js";
import { Table } from "../parts/pieces.js";

// A share of the machines is in a pointer's tag as the highest of these numbers that it covers.
const NUMBERS = 10000;

export function Changes({ name, changes = [] }) {
  return html`<${Table}
    label=${`changes of ${name}`}
    rows=${changes.map((change, place) => ({ ...change, place })).reverse()}
    keyOf=${(change) => change.place}
    empty="No change is known."
    columns=${[
      ["Version", (change) => change.version || format.shortId(change.artifact), "named"],
      ["Change", action],
      ["By", (change) => author(change.by), "text"],
      ["Time", (change) => format.clock(change.at_s), "number"],
    ]}
  />`;
}

function action({ action, tag }) {
  if (action !== "activated" || tag === "current") return action;
  const wave = tag.slice("current.".length);
  return `activated on ${/^\d+$/.test(wave) ? `${(100 * (Number(wave) + 1)) / NUMBERS}%` : wave}`;
}

// The short form leaves out the id of a token that has a name.
export function author({ token, token_name: name, source, key }, { isShort = false } = {}) {
  if (!source) return key ? `signing key ${key}` : "unknown";
  if (!token || (name && isShort)) return `${name || "fleet key"} from ${source}`;
  return `${name ? `${name} (token ${token})` : `token ${token}`} from ${source}`;
}
