// Searches releases, transfers and machines. "/" focuses the field.
import { ask } from "../live/api.js";
import { link } from "../live/route.js";
import * as format from "./format.js";
import { html, useEffect, useRef, useState } from "./html.js";

const FOUND_MAX = 8;

export function Search() {
  const [text, write] = useState("");
  const [known, learn] = useState(null);
  const [chosen, choose] = useState(0);
  const field = useRef(null);
  useEffect(() => {
    const press = (event) => {
      if (event.key === "/" && !/input|textarea|select/i.test(event.target.tagName)) {
        event.preventDefault();
        field.current.focus();
      }
    };
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  }, []);
  const prepare = async () => {
    try {
      const [releases, transfers, nodes, away] = await Promise.all(["releases", "transfers", "nodes", "nodes?away=1"].map((path) => ask(path)));
      learn([
        ...releases.map(({ name }) => ({ text: name, note: "release", to: link("releases", name) })),
        ...transfers.map((transfer) => ({
          text: transfer.reference || transfer.artifact,
          note: `${transfer.name}, ${format.size(transfer.size_bytes)}`,
          to: link("transfer", transfer.reference || transfer.artifact),
        })),
        ...[...nodes, ...away.filter((node) => node.away_s > 0)].map((node) => ({
          text: node.machine?.name || format.address(node.host, node.port),
          note: `${node.machine?.name ? format.address(node.host, node.port) : "machine"}${node.zone ? ` in ${node.zone}` : ""}`,
          to: link("machine", node.id),
          id: node.id,
        })),
      ]);
    } catch {
      learn([]);
    }
  };
  const wanted = text.trim().toLowerCase();
  const found = wanted
    ? (known ?? [])
        .filter((entry) => `${entry.text} ${entry.note} ${entry.id ?? ""}`.toLowerCase().includes(wanted))
        .slice(0, FOUND_MAX)
    : [];
  const take = (entry) => {
    if (!entry) return;
    location.hash = entry.to;
    write("");
    field.current.blur();
  };
  const press = (event) => {
    if (event.key === "Escape") {
      write("");
      field.current.blur();
    } else if (event.key === "Enter") take(found[chosen]);
    else if (event.key === "ArrowDown") choose(Math.min(chosen + 1, found.length - 1));
    else if (event.key === "ArrowUp") choose(Math.max(chosen - 1, 0));
    else return;
    event.preventDefault();
  };
  return html`<div class="search" role="search">
    <input
      ref=${field}
      type="search"
      placeholder="Search"
      aria-label="search for a release, a transfer or a machine"
      aria-keyshortcuts="/"
      value=${text}
      onFocus=${prepare}
      onInput=${(event) => {
        write(event.target.value);
        choose(0);
      }}
      onKeyDown=${press}
    />
    <kbd aria-hidden="true">/</kbd>
    ${wanted &&
    html`<ul class="found" role="listbox">
      ${found.map(
        (entry, place) => html`<li
          role="option"
          aria-selected=${place === chosen}
          onPointerDown=${() => take(entry)}
        >
          <span>${entry.text}</span><small>${entry.note}</small>
        </li>`,
      )}
      ${!found.length && html`<li class="none">no match</li>`}
    </ul>`}
  </div>`;
}
