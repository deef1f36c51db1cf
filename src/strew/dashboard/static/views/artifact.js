// One artifact: its files, its other versions, and how much they share.
import { link } from "../live/route.js";
import { useArtifact, useAsked } from "../live/watching.js";
import { Copy, strew } from "../parts/copy.js";
import * as format from "../parts/format.js";
import { html, useState } from "../parts/html.js";
import { Bar, Figure, Panel, Table, Trouble, Waiting } from "../parts/pieces.js";
import { Awaited } from "./awaited.js";
import { Changes } from "./changes.js";

const FILES_SHOWN = 500;
const CHANGES_MS = 5000;

export function Artifact({ subject }) {
  const { value, error, isAwaited } = useArtifact(subject, (artifact) => `artifacts/${artifact}/contents`);
  if (isAwaited) return html`<${Awaited} name=${subject} />`;
  if (!value) return error ? html`<${Trouble} error=${error} />` : html`<${Waiting} what="the artifact" />`;
  const name = value.references[0] ?? value.artifact;
  return html`<main>
    <header class="page">
      <div>
        <h1>${value.name}${value.is_tree ? "/" : ""}</h1>
        <p class="sub"><code class="whole">${value.artifact}</code></p>
        <nav class="also" aria-label="about this artifact">
          ${value.references.map((reference) => html`<a href=${link("transfer", reference)}>${reference}</a>`)}
          ${!value.references.length && html`<a href=${link("transfer", value.artifact)}>its transfer</a>`}
        </nav>
      </div>
      <${Copy} command=${strew("show", name)} path=${`artifacts/${value.artifact}/contents`} />
    </header>
    <section class="panel figures row" aria-label="numbers"><dl>
      <${Figure} name="Size" value=${format.size(value.size_bytes)} note=${`${format.count(value.size_bytes)} bytes`} />
      <${Figure} name="Chunks" value=${format.count(value.chunk_count)} note=${`cut to about ${format.size(value.chunk_average_bytes)}`} />
      <${Figure} name="Manifest" value=${format.size(value.manifest_bytes)} note="goes to each machine once" />
      <${Figure} name="Files" value=${format.count(value.entry_count)} note="with folders and links" />
    </dl></section>
    <${Versions} value=${value} />
    ${[...new Set(value.references.map((reference) => reference.split(":")[0]))].map((name) => html`<${Authors} key=${name} name=${name} />`)}
    <${Files} value=${value} />
  </main>`;
}

// A token for some tags of a name may not read its history.
function Authors({ name }) {
  const { value } = useAsked(`histories/${name}?changes=1`, CHANGES_MS);
  return value && html`<${Panel} title=${`Who changed ${name}`}><${Changes} name=${name} changes=${value.changes} /><//>`;
}

function Versions({ value }) {
  return html`<${Panel} title="Other versions" note="a machine that has one need not fetch what both share">
    <${Table}
      label="versions"
      rows=${value.versions}
      keyOf=${(version) => version.artifact}
      empty="No other version is known."
      columns=${[
        ["Version", (version) => html`<a class="name" href=${link("artifact", version.artifact)}>${version.references.join(", ") || format.shortId(version.artifact)}</a>`],
        ["Size", (version) => format.size(version.size_bytes), "number"],
        ["Published", (version) => format.ago(version.published_s), "number"],
        [
          "Shared",
          (version) => html`<span class="with-bar"><${Bar} part=${version.shared_bytes / Math.max(1, value.size_bytes)} tone="local" />
            <span>${format.percent(version.shared_bytes / Math.max(1, value.size_bytes), 1)}</span></span>`,
          "wide",
        ],
        ["Download when updating", (version) => format.size(value.size_bytes - version.shared_bytes), "number"],
      ]}
    />
  <//>`;
}

function Files({ value }) {
  const [wanted, want] = useState("");
  const found = value.entries.filter((entry) => entry.path.toLowerCase().includes(wanted.toLowerCase()));
  const shown = found.slice(0, FILES_SHOWN);
  const isAll = value.entries.length === value.entry_count;
  const filter =
    value.entry_count > 8 &&
    html`<input type="search" aria-label="filter files" placeholder="Filter" value=${wanted} onInput=${(event) => want(event.target.value)} />`;
  return html`<${Panel} title="Files" note=${filter}>
    <${Table}
      label="files"
      rows=${shown}
      keyOf=${(entry) => entry.path}
      empty="No file matches."
      columns=${[
        ["Path", (entry) => html`<code class="path">${entry.path}${entry.kind === "dir" ? "/" : ""}</code>${entry.target && html` <small>→ ${entry.target}</small>`}`, "text"],
        ["Mode", (entry) => html`<code>${entry.mode.toString(8).padStart(4, "0")}</code>`, "number"],
        ["Size", (entry) => (entry.kind === "file" ? format.size(entry.size_bytes) : format.DASH), "number"],
      ]}
    />
    ${(shown.length < found.length || !isAll) &&
    html`<p class="more">${format.count(shown.length)} of ${format.count(value.entry_count)} shown${isAll ? "" : ", the largest"}: strew show lists all</p>`}
  <//>`;
}
