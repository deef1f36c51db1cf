// The address behind "#" holds the view and its options, so that it can be shared:
// #/transfer/app:2?zone=rack1&sort=rate.
import { decoded } from "../parts/format.js";
import { useEffect, useState } from "../parts/html.js";

const listeners = new Set();

export function route() {
  const [path, query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  const slash = path.indexOf("/");
  const view = slash < 0 ? path : path.slice(0, slash);
  const subject = slash < 0 ? "" : decoded(path.slice(slash + 1));
  return { view, subject, query: Object.fromEntries(new URLSearchParams(query)) };
}

export function link(view, subject = "", query = {}) {
  const parameters = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value !== "" && value !== undefined && value !== null) parameters.set(name, value);
  }
  // names stay readable: colons and slashes need no escape behind "#"
  const shown = encodeURIComponent(subject).replaceAll("%3A", ":").replaceAll("%2F", "/");
  const text = parameters.toString();
  return `#/${view}${subject ? `/${shown}` : ""}${text ? `?${text}` : ""}`;
}

export const go = (view, subject, query) => {
  location.hash = link(view, subject, query);
};

// Like `go`, without a new entry in the history.
export function forward(view, subject, query) {
  history.replaceState(null, "", link(view, subject, query));
  listeners.forEach((listener) => listener());
}

// Change options of the current view.
export function show(changes) {
  const here = route();
  forward(here.view, here.subject, { ...here.query, ...changes });
}

window.addEventListener("hashchange", () => listeners.forEach((listener) => listener()));

export function useRoute() {
  const [here, set] = useState(route);
  useEffect(() => {
    const look = () => set(route());
    listeners.add(look);
    return () => listeners.delete(look);
  }, []);
  return here;
}
