// The state of one transfer: a snapshot from the process, and the changes since. The row number of
// a machine stays the same while the process runs. For the fields see strew/telemetry/view.py.
export const FIELDS = [
  "id",
  "host",
  "port",
  "zone_index",
  "state",
  "is_origin",
  "follows",
  "have_chunks",
  "received_bytes_per_s",
  "sent_bytes_per_s",
  "done_s",
  "silent_s",
  "cause",
  "why",
  "remedy",
  "received_bytes",
  "received_origin_bytes",
  "reused_bytes",
  "sent_bytes",
  "duplicate_bytes",
  "neighbours",
  "cells",
  "name",
  "site",
  "entered_bytes",
  "received_saved_bytes",
  "sent_saved_bytes",
  "exited_bytes",
];

// The share of some payload that travelled, if packing kept `saved` bytes of it off the links.
export const linkShare = (bytes, saved = 0) => (bytes > 0 ? Math.max(0, 1 - saved / bytes) : 1);

// The same for a machine or for all machines, and the rates of a machine on its links.
export const receivedShare = (counts) => linkShare(counts.received_bytes, counts.received_saved_bytes);
export const rateIn = (machine) => machine.received_bytes_per_s * receivedShare(machine);
export const rateOut = (machine) => machine.sent_bytes_per_s * linkShare(machine.sent_bytes, machine.sent_saved_bytes);

const PLACE = Object.fromEntries(FIELDS.map((name, place) => [name, place]));

export const NOTHING = 40; // "(": the machine has nothing of this column
export const SOURCES = ["missing", "origin", "near", "far", "local"];

// Maximum number of points of the rates. Beyond it every second one is dropped.
const POINTS_MAX = 480;

// Causes of lag. The higher the weight, the more likely somebody must act.
export const CAUSES = {
  starting: { text: "starting", weight: 1 },
  "slow-down": { text: "slow downlink", weight: 4 },
  "slow-up": { text: "slow uplink", weight: 3 },
  "slow-disk": { text: "slow disk", weight: 5 },
  "few-neighbours": { text: "few neighbours", weight: 4 },
  "bad-chunks": { text: "bad chunks", weight: 6 },
  banned: { text: "banned", weight: 6 },
  "no-holder": { text: "no holder", weight: 7 },
  stalled: { text: "stalled", weight: 8 },
  "cut-off": { text: "cut off", weight: 9 },
  ended: { text: "ended", weight: 8 },
  paused: { text: "paused", weight: 7 },
  failed: { text: "failed", weight: 9 },
};

// What is said of a machine that keeps up with what enters its site. It does not lag.
export const SITE_LINK = "it waits for the link of its site";

export class Machine {
  constructor(row, values) {
    this.row = row;
    for (let place = 0; place < FIELDS.length; place += 1) this[FIELDS[place]] = values[place];
  }

  // How much of a column the machine has, from 0 (nothing) to 9 (all).
  level(column) {
    const code = this.cells.charCodeAt(column) - NOTHING;
    return code <= 0 ? 0 : code % 10;
  }

  source(column) {
    const code = this.cells.charCodeAt(column) - NOTHING;
    return code <= 0 ? 0 : 1 + Math.floor(code / 10);
  }

  get isDone() {
    return this.state === "seeding";
  }

  get isGone() {
    return this.state === "gone";
  }

  get lags() {
    return Boolean(this.cause) && !this.isDone && !this.is_origin;
  }
}

export class Board {
  constructor(snapshot) {
    Object.assign(this, snapshot);
    this.machines = snapshot.machines.map((values, row) => new Machine(row, values));
    this.heardMs = performance.now();
    // rows whose cells changed since the map was last updated
    this.dirty = new Set();
    this.version = 0;
  }

  // Seconds since the publication. Between two events this page's clock counts.
  elapsed() {
    if (this.progress.over) return this.now_s;
    return this.now_s + (performance.now() - this.heardMs) / 1000;
  }

  // Seconds from the publication until the last machine was done; undefined while none is.
  lastDone() {
    const times = this.machines.filter((machine) => !machine.is_origin && machine.done_s !== null).map((machine) => machine.done_s);
    return times.length ? Math.max(...times) : undefined;
  }

  // Where a machine is: its zone, or else its site.
  placeOf(machine) {
    return this.zones[machine.zone_index] || machine.site || "";
  }

  // The names of all zones and sites.
  places() {
    const names = new Set([...this.zones, ...this.machines.map((machine) => machine.site)]);
    return [...names].filter(Boolean).sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
  }

  share(machine) {
    return this.chunk_count ? machine.have_chunks / this.chunk_count : 0;
  }

  // The first chunk of a column, and the first one after it.
  chunksOf(column) {
    const first = Math.floor((column * this.chunk_count) / this.columns);
    return [first, Math.floor(((column + 1) * this.chunk_count) / this.columns)];
  }

  apply(delta) {
    this.now_s = delta.now_s;
    this.heardMs = performance.now();
    this.progress = delta.progress ?? this.progress;
    for (const values of delta.joined ?? []) {
      const machine = new Machine(this.machines.length, values);
      this.machines.push(machine);
      this.dirty.add(machine.row);
    }
    for (const [row, changes] of delta.machines ?? []) {
      const machine = this.machines[row];
      if (!machine) continue;
      for (const [name, value] of Object.entries(changes)) {
        if (name in PLACE) machine[name] = value;
      }
      this.dirty.add(row);
    }
    for (const [row, start, chars] of delta.cells ?? []) {
      const machine = this.machines[row];
      if (!machine) continue;
      const { cells } = machine;
      machine.cells = cells.slice(0, start) + chars + cells.slice(start + chars.length);
      this.dirty.add(row);
    }
    if (delta.zones) this.zones = delta.zones;
    if (delta.times_s?.length) {
      this.times_s.push(...delta.times_s);
      this.times_s.sort((a, b) => a - b);
    }
    if (delta.rates) this._addRates(delta.rates);
    if (delta.flows) this.flows = delta.flows;
    this.version += 1;
  }

  _addRates([atS, fleet, origin, zones]) {
    const { rates } = this;
    rates.at_s.push(atS);
    rates.fleet.push(fleet);
    rates.origin.push(origin);
    zones.forEach((value, zone) => {
      // a new zone had no traffic before
      rates.zones[zone] ??= new Array(rates.at_s.length - 1).fill(0);
      rates.zones[zone].push(value);
    });
    if (rates.at_s.length <= POINTS_MAX) return;
    // the newest point stays
    const thin = (list) => list.filter((_, place) => (list.length - 1 - place) % 2 === 0);
    rates.at_s = thin(rates.at_s);
    rates.fleet = thin(rates.fleet);
    rates.origin = thin(rates.origin);
    rates.zones = rates.zones.map(thin);
  }

  // Machines that are done, with a note about the installation.
  notes() {
    return this.machines.filter((machine) => machine.isDone && !machine.is_origin && machine.why && machine.why !== SITE_LINK);
  }

  // Machines that lag, the worst first.
  stragglers() {
    const weight = (machine) => CAUSES[machine.cause]?.weight ?? 2;
    return this.machines
      .filter((machine) => machine.lags)
      .sort((a, b) => weight(b) - weight(a) || a.have_chunks - b.have_chunks || a.row - b.row);
  }
}
