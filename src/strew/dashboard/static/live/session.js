// The user's token. It comes in the address behind "#", which a browser never sends, and is removed
// from there at once, so that nobody shares it with the address. The history still has it. So the
// token of a printed link expires after a day, and is exchanged here for a session token. That one
// is kept while the tab is open; a new tab gets it from the open ones.
import { decoded } from "../parts/format.js";

const KEY = "strew.token";
const LINK = "l.";
const listeners = new Set();
const tabs = new BroadcastChannel(KEY);

tabs.onmessage = ({ data }) => {
  if (data.asks && token()) tabs.postMessage({ token: token() });
  else if (data.token && !token()) signIn(data.token);
  else if (data.forget) signOut();
};
addEventListener("hashchange", async () => {
  if (!(await takeToken())) return;
  dispatchEvent(new Event("hashchange")); // takeToken has changed the address without an event
});

function tell() {
  for (const listener of listeners) listener();
}

export function askTabs() {
  if (!token()) tabs.postMessage({ asks: true });
}

export async function takeToken() {
  const found = /^#token=([^&]+)(?:&(.*))?$/.exec(location.hash);
  if (!found) return false;
  const view = found[2] && found[2].startsWith("/") ? found[2] : "/";
  history.replaceState(null, "", `${location.pathname}#${view}`);
  await enter(decoded(found[1]));
  return true;
}

// Why the last token was rejected.
let trouble = "";
export const refusal = () => trouble;

async function enter(text) {
  trouble = "";
  try {
    sessionStorage.setItem(KEY, text.startsWith(LINK) ? await exchanged(text) : text);
    tabs.postMessage({ token: token() }); // for other tabs that have none
  } catch (error) {
    trouble = error.message;
  }
  tell();
}

async function exchanged(link) {
  const answer = await fetch("/api/v1/session", {
    method: "POST",
    cache: "no-store",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ link }),
  });
  const body = await answer.json();
  if (!answer.ok) throw new Error(body.detail);
  return body.token;
}

export const token = () => sessionStorage.getItem(KEY) ?? "";

export function signIn(text) {
  // accepts a token, or the whole address that `strew serve` prints
  const given = /token=([^&\s]+)/.exec(text);
  return enter(given ? decoded(given[1]) : text.trim());
}

export function signOut(reason = "") {
  if (!token()) return;
  trouble = reason;
  sessionStorage.removeItem(KEY);
  tell();
}

// Signs out in all tabs: otherwise a new tab would get the token from another one.
export function forget() {
  tabs.postMessage({ forget: true });
  signOut();
}

export function onSession(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}
