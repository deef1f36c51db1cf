// Hooks that request data from the API and keep it up to date while a view is shown.
import { useEffect, useRef, useState } from "../parts/html.js";
import { artifactOf, ask } from "./api.js";
import { Board } from "./board.js";
import { shown, Stream } from "./stream.js";

// A large fleet takes long to describe: a page keeps its process busy a fifth of the time at most.
const pause = (everyMs, beganMs) => Math.max(everyMs, 4 * (performance.now() - beganMs));

// Requests a path once, and again every `everyMs` if that is given: {value, error}.
export function useAsked(path, everyMs = 0) {
  const [state, set] = useState({ value: null, error: null });
  useEffect(() => {
    if (!path) return undefined;
    const stop = new AbortController();
    let timer = 0;
    const look = async () => {
      await shown();
      if (stop.signal.aborted) return;
      const beganMs = performance.now();
      try {
        const value = await ask(path, { signal: stop.signal });
        set({ value, error: null });
      } catch (error) {
        if (stop.signal.aborted) return;
        set((known) => ({ value: known.value, error }));
      }
      if (everyMs && !stop.signal.aborted) timer = setTimeout(look, pause(everyMs, beganMs));
    };
    set({ value: null, error: null });
    look();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [path, everyMs]);
  return state;
}

// Requests several paths in turn, and again every `everyMs`: a map from each path to {value, error}.
// When the paths change, the earlier answers stay until the new ones are there.
export function useEach(paths, everyMs) {
  const [answers, set] = useState(new Map());
  useEffect(() => {
    const stop = new AbortController();
    let timer = 0;
    const look = async () => {
      await shown();
      const beganMs = performance.now();
      const found = [];
      for (const path of paths) {
        found.push([path, await ask(path, { signal: stop.signal }).then((value) => ({ value }), (error) => ({ error }))]);
      }
      if (stop.signal.aborted) return;
      set((known) => new Map(found.map(([path, answer]) => [path, { value: known.get(path)?.value, ...answer }])));
      timer = setTimeout(look, pause(everyMs, beganMs));
    };
    look();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [paths.toSorted().join(" "), everyMs]);
  return answers;
}

// Requests a path again after each event of these kinds, but at most every `apartMs`.
export function useTold(path, kinds, apartMs = 1000) {
  const [state, set] = useState({ value: null, error: null });
  useEffect(() => {
    const stop = new AbortController();
    let timer = 0;
    let isDue = false;
    const look = async () => {
      isDue = false;
      try {
        set({ value: await ask(path, { signal: stop.signal }), error: null });
      } catch (error) {
        if (stop.signal.aborted) return;
        set((known) => ({ value: known.value, error }));
      }
      timer = stop.signal.aborted ? 0 : setTimeout(rest, apartMs);
    };
    const rest = () => {
      timer = 0;
      if (isDue) look();
    };
    const nudge = () => {
      isDue = true;
      if (!timer) {
        timer = -1;
        look();
      }
    };
    const stream = new Stream(`kinds=${kinds}`, { onEvent: nudge });
    nudge();
    return () => {
      stop.abort();
      clearTimeout(timer);
      stream.close();
    };
  }, [path, kinds, apartMs]);
  return state;
}

// The artifact id of a name or id. If the name is not published yet, calls `onWait` with the error,
// and resolves once it is.
async function published(reference, signal, onWait) {
  try {
    return await artifactOf(reference, { signal });
  } catch (error) {
    if (error.status !== 404 || reference.startsWith("blake3:")) throw error;
    onWait(error);
  }
  return new Promise((resolve, reject) => {
    const look = () =>
      artifactOf(reference, { signal }).then(
        (artifact) => {
          stream.close();
          resolve(artifact);
        },
        (error) => error.status !== 404 && reject(error),
      );
    const stream = new Stream(`kinds=publication,swarm&artifact=${NO_ARTIFACT}`, {
      onEvent: (kind, data) => {
        if (kind === "open" || data.publication?.reference === reference) look();
      },
    });
    signal.addEventListener("abort", () => stream.close());
  });
}

// Every stream gets publications. With this artifact it gets nothing else.
const NO_ARTIFACT = `blake3:${"0".repeat(64)}`;

// Like `useAsked`, for a path that depends on the artifact: {value, error, isAwaited}.
export function useArtifact(reference, pathOf) {
  const [artifact, resolve] = useState("");
  const [state, set] = useState({});
  useEffect(() => {
    const stop = new AbortController();
    resolve("");
    set({});
    published(reference, stop.signal, () => set({ isAwaited: true })).then(resolve, (error) => {
      if (!stop.signal.aborted) set({ error });
    });
    return () => stop.abort();
  }, [reference]);
  const request = useAsked(artifact && pathOf(artifact));
  return artifact ? request : { value: null, ...state };
}

// The board of one transfer, updated live: {board, error, isAwaited, version}. The board changes in
// place, and `version` increases with each change. If the name is published for another artifact,
// the board of that one follows.
export function useBoard(reference) {
  const [state, set] = useState({ board: null, version: 0 });
  const [turn, again] = useState(0);
  const current = useRef(null);
  useEffect(() => {
    const stop = new AbortController();
    let stream = null;
    const tell = () => set((known) => ({ board: current.current, version: known.version + 1 }));
    const load = async (artifact) => {
      const snapshot = await ask(`swarms/${artifact}/board`, { signal: stop.signal });
      current.current = new Board(snapshot);
      tell();
      return snapshot.event_id;
    };
    const begin = async () => {
      const wait = () => set({ board: null, isAwaited: true, version: 0 });
      const artifact = await published(reference, stop.signal, wait);
      const lastId = await load(artifact);
      if (stop.signal.aborted) return;
      const query = `kinds=board,publication&artifact=${encodeURIComponent(artifact)}`;
      stream = new Stream(query, {
        lastId,
        onEvent: async (kind, data, id) => {
          if (kind === "open") {
            if (!data.resumed) await load(artifact);
          } else if (kind === "board" && data.artifact === artifact) {
            if (Number(id) <= current.current.event_id) return; // the snapshot has it
            current.current.apply(data);
            tell();
          } else if (kind === "publication" && isAnother(data.publication, reference, artifact)) {
            again((count) => count + 1);
          }
        },
      });
    };
    current.current = null;
    set({ board: null, version: 0 });
    begin().catch((error) => {
      if (!stop.signal.aborted) set({ board: null, error, version: 0 });
    });
    return () => {
      stop.abort();
      stream?.close();
    };
  }, [reference, turn]);
  return state;
}

const isAnother = (publication, reference, artifact) =>
  publication.reference === reference && publication.artifact !== artifact && !isWithdrawn(publication);

// As is_withdrawn in strew/protocol/publication.py.
const isWithdrawn = (publication) => publication.expires_s === 1;
