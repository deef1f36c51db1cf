// One transfer, live: figures, the map of chunks, charts, stragglers, and traffic between machines.
import { Completion, Throughput } from "../drawings/curves.js";
import { receivedShare } from "../live/board.js";
import { useMachines } from "../live/machines.js";
import { link } from "../live/route.js";
import { useBoard } from "../live/watching.js";
import { Copy, strew } from "../parts/copy.js";
import * as format from "../parts/format.js";
import { html, useEffect, useState } from "../parts/html.js";
import { machinesOf, ratio } from "../parts/numbers.js";
import { Figure, FleetBar, Legend, Panel, Trouble, Waiting } from "../parts/pieces.js";
import { Awaited } from "./awaited.js";
import { FlowGraph } from "./flowgraph.js";
import { MapPanel } from "./mappanel.js";
import { Sites, Zones } from "./places.js";
import { Notes, Stragglers } from "./stragglers.js";

export function Transfer({ subject, query }) {
  const { board, error, isAwaited, version } = useBoard(subject);
  useMachines();
  if (isAwaited) return html`<${Awaited} name=${subject} />`;
  if (error) return html`<${Trouble} error=${error} />`;
  if (!board) return html`<${Waiting} what=${subject} />`;
  const reference = subject.startsWith("blake3:") ? (board.references[0] ?? subject) : subject;
  const before = board.previous ? ` and of ${board.previous.reference || "the one before"}` : "";
  // machines report only which share of an image they have
  const isImage = format.isImage(board.references);
  // the cause of a failure is wanted before any chart
  const isUrgent = board.progress.failed > 0 || board.progress.paused > 0;
  const stragglers = html`<${Stragglers} board=${board} />`;
  return html`<main>
    <${Head} board=${board} reference=${reference} isImage=${isImage} />
    <${Figures} board=${board} isImage=${isImage} />
    ${isUrgent && stragglers}
    ${!isImage && html`<${MapPanel} board=${board} version=${version} query=${query} />`}
    <div class=${isImage ? "stacked" : "pair"}>
      <${Panel} title="Machines done" note=${`over time, with the bound${before}`}>
        <${Completion} board=${board} version=${version} />
      <//>
      ${!isImage &&
      html`<${Panel} title="Throughput" note=${`of useful bytes, each second${board.progress.received_saved_bytes ? ", before packing" : ""}`}>
        <${Throughput} board=${board} version=${version} />
      <//>`}
    </div>
    <div class=${isImage ? "stacked" : "pair uneven"}>
      <div class="stacked">
        ${!isUrgent && stragglers}
        <${Notes} board=${board} />
        <${Sites} board=${board} />
        <${Zones} board=${board} />
      </div>
      ${!isImage && html`<${FlowGraph} board=${board} version=${version} />`}
    </div>
  </main>`;
}

function Head({ board, reference, isImage }) {
  const { progress } = board;
  const state = !progress.total
    ? "no machine follows it"
    : !progress.over && progress.fetching + progress.waiting
      ? "under way"
      : progress.done === progress.total
        ? "every machine has it"
        : `${progress.done} of ${progress.total} machines have it`;
  return html`<header class="page">
    <div>
      <h1>${reference.startsWith("blake3:") ? format.shortId(reference) : reference}</h1>
      <p class="sub">
        ${board.name} · ${format.size(board.size_bytes)}${isImage ? "" : ` in ${format.plural(board.chunk_count, "chunk")}`} ·
        published <${Ago} at=${board.published_unix_s} /> · ${state}
      </p>
      ${!isImage &&
      html`<nav class="also" aria-label="about this transfer">
        <a href=${link("artifact", board.artifact)}>artifact <code>${format.shortId(board.artifact)}</code></a>
        <a href=${link("report", board.artifact)}>where the time went</a>
      </nav>`}
    </div>
    <${Copy}
      command=${strew("status", reference, "--watch")}
      path=${`swarms/${board.artifact}/board`}
    />
  </header>`;
}

function Ago({ at }) {
  useTicks(5000);
  return format.ago(at);
}

function useTicks(everyMs, isOn = true) {
  const [, tick] = useState(0);
  useEffect(() => {
    if (!isOn) return undefined;
    const timer = setInterval(() => tick((count) => count + 1), everyMs);
    return () => clearInterval(timer);
  }, [everyMs, isOn]);
}

// If the origin sent the file more often than this, peers could have sent more of it.
const TOO_MUCH = 2;

function legendEntry([tone, count, word]) {
  const text = `${format.count(count)} ${word}`;
  return [tone, word === "away" ? html`<a href=${link("members")}>${text}</a>` : text];
}

const LINKS = { measured: "links as measured", rate: "the configured rate" };

function boundNote({ bound_seconds: bound, link_from: from, link_site: site }, toBound) {
  if (!bound) return "no link known yet";
  const links = site ? `into ${site}` : `with ${LINKS[from] ?? "these links"}`;
  return toBound ? `${format.seconds(bound)} ${links}` : "too little data to compare";
}

function Figures({ board, isImage }) {
  const { progress } = board;
  useTicks(250, !progress.over);
  const toBound = progress.over ? progress.ratio_end : progress.ratio_now;
  const elapsed = board.elapsed();
  const last = board.lastDone();
  const rarest = progress.rarest;
  const saved = progress.received_saved_bytes;
  const travelled = progress.received_bytes - saved;
  const bytes = progress.total_bytes ? progress.done_bytes / progress.total_bytes : 0;
  return html`<section class="panel figures" aria-label="numbers">
    <div class="lead">
      <p class="many"><strong>${format.count(progress.done)}</strong>${" of "}${format.count(progress.total)} machines</p>
      <${FleetBar} progress=${progress} sizeBytes=${board.size_bytes} />
      <${Legend} entries=${machinesOf(progress).map(legendEntry)} />
    </div>
    <dl>
      ${progress.over
        ? html`<${Figure} name="Last machine" value=${format.exact(last)} note="after the publication" />`
        : html`<${Figure}
            name="Time left"
            value=${format.seconds(progress.eta_s)}
            note=${`${format.seconds(elapsed)} so far`}
          />`}
      <${Figure} name="Bytes in place" value=${format.progress(bytes)} note=${format.size(progress.done_bytes)} />
      <${Figure}
        name=${progress.over ? "Against the bound" : "Against the bound, now"}
        value=${ratio(toBound)}
        note=${boundNote(progress, toBound)}
        title="When the last machine is done, as a multiple of the least time that these links allow"
      />
      <${Figure}
        name="Origin sent"
        tone=${progress.origin_sent_ratio > TOO_MUCH ? "warn" : ""}
        value=${ratio(progress.origin_sent_ratio)}
        note=${saved ? "the file, before packing" : "the file"}
        title="What the origin sent, as a multiple of the file: 1 is the least"
      />
      <${Figure} name="From peers" tone="near" value=${progress.peer_share || progress.origin_sent_ratio ? format.percent(progress.peer_share, 1) : format.DASH} note="of what was received" />
      ${progress.over
        ? html`<${Figure} name="Rate" value=${format.rate((saved ? travelled : progress.done_bytes) / last)} note="on average, all machines" />`
        : html`<${Figure} name="Rate" value=${isImage ? format.DASH : format.rate(progress.rate_bytes_per_s * receivedShare(progress))} note="all machines together" />`}
      <${Figure}
        name="Rarest chunk"
        value=${rarest ? format.plural(rarest.copies, "copy", "copies") : format.DASH}
        note=${rarest ? `of ${format.plural(rarest.chunks, "chunk")}, first ${rarest.first}` : ""}
        tone=${rarest && rarest.copies === 0 && !progress.over ? "bad" : ""}
        title="Number of machines that have the rarest chunk"
      />
      ${saved > 0 &&
      html`<${Figure}
        name="Received"
        value=${format.size(travelled)}
        note=${`packing saved ${format.size(saved)}`}
        title="What travelled on the links to all machines together"
      />`}
      <${Figure} name="Received twice" value=${isImage ? format.DASH : format.percent(progress.duplicate_ratio, 1)} note="of the bytes" />
    </dl>
  </section>`;
}
