// Where the time of a transfer went: the least time that the links allow, and the time lost beyond
// it, by cause. The causes add up to the loss.
import { artifactOf, ask } from "../live/api.js";
import { useMachines } from "../live/machines.js";
import { link } from "../live/route.js";
import { Copy, strew } from "../parts/copy.js";
import * as format from "../parts/format.js";
import { html, useEffect, useState } from "../parts/html.js";
import { ratio } from "../parts/numbers.js";
import { Bar, Figure, MachineName, Panel, Trouble, Waiting } from "../parts/pieces.js";

const AGAIN_MS = 5000;

function useReport(reference) {
  const [state, set] = useState({ report: null, error: null });
  useEffect(() => {
    const stop = new AbortController();
    let timer = 0;
    const look = async () => {
      try {
        const artifact = await artifactOf(reference, { signal: stop.signal });
        const report = await ask(`swarms/${artifact}/report`, { signal: stop.signal });
        set({ report, error: null });
        if (!report.partial) return;
      } catch (error) {
        if (stop.signal.aborted) return;
        set((known) => ({ report: known.report, error }));
      }
      // the report of a running transfer is not complete yet
      timer = setTimeout(look, AGAIN_MS);
    };
    set({ report: null, error: null });
    look();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [reference]);
  return state;
}

export function Report({ subject }) {
  const { report, error } = useReport(subject);
  useMachines();
  if (!report) {
    if (!error) return html`<${Waiting} what="the report" />`;
    const hint = error.hint || "it is written when the transfer is over; this page tries again";
    return html`<${Trouble} error=${{ status: error.status, message: error.message, hint }} />`;
  }
  const name = report.reference || format.shortId(report.artifact);
  return html`<main>
    <header class="page">
      <div>
        <h1>Where the time went</h1>
        <p class="sub">
          <a href=${link("transfer", report.reference || report.artifact)}>${name}</a>${" · "}
          ${format.size(report.size_bytes)} to ${format.plural(report.nodes, "machine")} · published ${format.clock(report.published_unix_s)}
        </p>
        ${report.partial && html`<p class="partial">Not complete: ${report.partial}</p>`}
      </div>
      <${Copy}
        command=${strew("show", report.reference || report.artifact, "--report")}
        path=${`swarms/${report.artifact}/report`}
      />
    </header>
    <${Numbers} report=${report} />
    <${Panel} title="The last machine" note=${lastNote(report)}>
      ${report.last
        ? html`<${Stack} line=${report.line_seconds} causes=${report.causes} whole=${report.seconds_last} />
            <${Causes} causes=${report.causes} lost=${report.lost_seconds} />`
        : html`<p class="empty">No machine with a timeline is done yet.</p>`}
    <//>
    <div class="pair">
      ${report.mean?.length > 0 &&
      html`<${Panel} title="The average machine" note=${`done after ${format.exact(report.seconds_median)} in the middle`}>
        <${Causes} causes=${report.mean} lost=${sum(report.mean)} isBrief />
      <//>`}
      <${Uplinks} report=${report} />
    </div>
  </main>`;
}

const sum = (causes) => causes.reduce((all, loss) => all + loss.seconds, 0);

const lastNote = ({ last }) =>
  last
    ? html`<${MachineName} machine=${last} />
        ${last.zone ? ` in ${last.zone}` : ""}, done after ${format.exact(last.done_s)}`
    : "";

function Numbers({ report }) {
  const from = { rate: "the configured rate", measured: "as measured" }[report.link_from] ?? "";
  return html`<section class="panel figures row" aria-label="numbers"><dl>
    <${Figure} name="Last machine" value=${format.exact(report.seconds_last)} note=${`median ${format.exact(report.seconds_median)}`} />
    ${report.last?.saved_bytes > 0 &&
    html`<${Figure} name="It received" value=${format.size(report.last.fetched_bytes - report.last.saved_bytes)} note=${`packing saved ${format.size(report.last.saved_bytes)}`} />`}
    <${Figure} name="File over link" value=${format.exact(report.line_seconds)} note=${`${format.rate(report.link_bytes_per_s)} ${report.link_site ? `into ${report.link_site}, ` : ""}${from}`} />
    <${Figure} name="Bound" value=${format.exact(report.bound_seconds)} note="the least for all machines" />
    <${Figure} name="Against the bound" value=${ratio(report.ratio_to_bound)} note=${report.ratio_to_bound ? `${ratio(report.ratio_to_line)} the file over the link` : "too little data to compare"} />
    <${Figure} name="Lost" value=${format.exact(report.lost_seconds)} note="beyond the file over the link" />
    <${Figure} name="Measured" value=${`${format.count(report.measured)} of ${format.count(report.nodes)}`} note="machines with a timeline" />
  </dl></section>`;
}

// Each cause has a fixed colour. A cause that is not listed here gets the last one.
const CAUSES = [
  "start",
  "first-copies",
  "uplinks-idle",
  "slow-senders",
  "disk",
  "uplinks-busy",
  "duplicates",
  "hash",
  "finishing",
  "control",
];
const toneOf = ({ cause }) => `cause-${CAUSES.indexOf(cause) + 1 || CAUSES.length}`;
const wordsOf = ({ cause }) => cause.replaceAll("-", " ");

// A bar whose length is the duration of the transfer: the file over the link, then each loss.
function Stack({ line, causes, whole }) {
  const width = (seconds) => `${(100 * seconds) / Math.max(whole, 1e-9)}%`;
  const parts = causes.filter((loss) => loss.seconds > 0);
  return html`<div class="stack" role="img" aria-label=${`${format.exact(line)} of ${format.exact(whole)} is the file over the link`}>
    <span class="line" style=${{ width: width(line) }} title=${`the file over the link: ${format.exact(line)}`}>
      <b>the file over the link ${format.exact(line)}</b>
    </span>
    ${parts.map(
      (loss) => html`<span
        class=${toneOf(loss)}
        style=${{ width: width(loss.seconds) }}
        title=${`${wordsOf(loss)}: ${format.exact(loss.seconds)}`}
      ></span>`,
    )}
  </div>`;
}

function Causes({ causes, lost, isBrief = false }) {
  const most = Math.max(...causes.map((loss) => loss.seconds), 1e-9);
  if (!causes.length) return html`<p class="empty">No measurable loss.</p>`;
  return html`<table class="causes" aria-label="causes">
    <tbody>
      ${causes.map(
        (loss) => html`<tr>
          <th scope="row"><i class=${toneOf(loss)} aria-hidden="true"></i>${wordsOf(loss)}</th>
          <td class="bar-cell"><${Bar} part=${loss.seconds / most} tone=${toneOf(loss)} label=${format.exact(loss.seconds)} /></td>
          <td class="number">${format.exact(loss.seconds)}</td>
          <td class="number">${format.percent(loss.share, 1)}</td>
          ${!isBrief && html`<td class="text">${loss.text}</td>`}
        </tr>`,
      )}
    </tbody>
    <tfoot><tr><th scope="row">total</th><td></td><td class="number">${format.exact(sum(causes))}</td>
      <td class="number">${lost > 0 ? format.percent(sum(causes) / lost, 1) : ""}</td>${!isBrief && html`<td class="text">of what was lost</td>`}</tr></tfoot>
  </table>`;
}

const UPLINK_TEXT = {
  unwanted: "had nothing that others lacked",
  unanswered: "others did not request what it had",
  limited: "at the configured rate limit",
};

function Uplinks({ report }) {
  const { uplinks, origin } = report;
  if (!uplinks) return null;
  const idle = Object.entries(uplinks.idle ?? {});
  return html`<${Panel} title="Uplinks" note="while the transfer ran">
    <table class="causes"><tbody>
      <${Share} name="machines busy" part=${uplinks.busy} tone="good" text="sent a chunk" />
      ${idle.map(
        ([name, part]) =>
          html`<${Share} name=${`idle: ${name.toLowerCase()}`} part=${part} tone="idle" text=${UPLINK_TEXT[name.toLowerCase()] ?? ""} />`,
      )}
      ${origin && html`<${Share} name="origin busy" part=${origin.busy} tone="origin" text="sent a chunk" />`}
    </tbody></table>
  <//>`;
}

function Share({ name, part, tone, text }) {
  return html`<tr><th scope="row">${name}</th>
    <td class="bar-cell"><${Bar} part=${part} tone=${tone} /></td>
    <td class="number">${format.percent(part, 1)}</td><td class="text">${text}</td></tr>`;
}
