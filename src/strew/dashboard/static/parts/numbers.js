// The numbers of a transfer: what they are called and how they are shown, on every page. The terminal
// has the same in strew/cli/views/transfer.py.
import * as format from "./format.js";

// An update whose data was nearly all there has no more to say than "0.00".
const RATIO_SHOWN = 0.005;

// A multiple of the bound or of the size; a dash if it says nothing.
export const ratio = (times) => (times >= RATIO_SHOWN ? format.times(times) : format.DASH);

// Machines by what they do: [tone, count, word]. One that left during the transfer is in `failed` and
// in `missing`, and away as well.
export function machinesOf({ done, failed, missing = 0, paused = 0, away = 0, fetching = 0, waiting = 0 }) {
  return [
    ["good", done, "done"],
    ["bad", failed - missing, "failed"],
    ["warn", paused, "paused"],
    ["warn", Math.max(away, missing), "away"],
    ["going", fetching, "fetching"],
    ["idle", waiting, "waiting"],
  ].filter(([, count]) => count > 0);
}

const needSomebody = ["failed", "paused", "away"];

// Those that somebody must look after.
export const problemsOf = (transfer) => machinesOf(transfer).filter(([, , word]) => needSomebody.includes(word));

// The state of a transfer in a list. It is only under way if a machine is downloading or about to.
export function stateOf({ state, total, done, failed, missing = 0, paused = 0, away = 0 }) {
  if (state === "uploading") return state;
  if (state === "running" && done + failed + paused < total) return "running";
  if (failed > missing) return "failed";
  if (paused) return "paused";
  return done === total && (total || !away) ? "done" : "partial";
}

// Whether a machine has failed or cannot write. Of an old transfer, whose machines are not watched
// any more, only the numbers at its end are known.
export const needsAction = (transfer) =>
  transfer.total_bytes > 0 && (transfer.failed > (transfer.missing ?? 0) || transfer.paused > 0);
