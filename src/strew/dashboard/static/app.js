// The page: its header, and the view that the address selects.
import { applyTheme, ThemeButton, toggleTheme } from "./parts/theme.js";
import { connection, onConnection } from "./live/stream.js";
import { askTabs, forget, onSession, takeToken, token } from "./live/session.js";
import { forward, link, route, useRoute } from "./live/route.js";
import { useAsked } from "./live/watching.js";
import { Help } from "./parts/help.js";
import { html, render, useEffect, useState } from "./parts/html.js";
import { Icon } from "./parts/icon.js";
import { Waiting } from "./parts/pieces.js";
import { Search } from "./parts/search.js";
import { Artifact } from "./views/artifact.js";
import { Machine } from "./views/machine.js";
import { Members } from "./views/members.js";
import { Releases } from "./views/releases.js";
import { Report } from "./views/report.js";
import { SignIn } from "./views/signin.js";
import { Transfer } from "./views/transfer.js";
import { Transfers } from "./views/transfers.js";

const VIEWS = {
  transfers: Transfers,
  transfer: Transfer,
  report: Report,
  machine: Machine,
  artifact: Artifact,
  members: Members,
  releases: Releases,
};

const CONNECTION_TEXT = {
  live: "live",
  connecting: "connecting",
  lost: "connection lost, trying again",
};

// Time in which the second key must follow "g".
const SECOND_KEY_MS = 1200;

// The first page: Releases if the fleet has any, else Transfers, which also shows what is wrong.
function Start() {
  const { value, error } = useAsked("releases");
  useEffect(() => {
    if ((value || error) && !VIEWS[route().view]) forward(value?.length ? "releases" : "transfers");
  }, [value, error]);
  return html`<${Waiting} what="the fleet" />`;
}

function Connection() {
  const [state, set] = useState(connection);
  useEffect(() => onConnection(set), []);
  if (state === "idle") return null;
  return html`<span class=${`connection ${state}`} role="status">${CONNECTION_TEXT[state]}</span>`;
}

function useKeys(openHelp) {
  useEffect(() => {
    let wentMs = -Infinity;
    const press = (event) => {
      if (/input|textarea|select/i.test(event.target.tagName)) return;
      if (event.ctrlKey || event.metaKey || event.altKey) return;
      const isSecond = performance.now() - wentMs < SECOND_KEY_MS;
      wentMs = -Infinity;
      if (isSecond && event.key === "t") location.hash = link("transfers");
      else if (isSecond && event.key === "r") location.hash = link("releases");
      else if (isSecond && event.key === "m") location.hash = link("members");
      else if (event.key === "g") wentMs = performance.now();
      else if (event.key === "?") openHelp();
      else if (event.key === "t") toggleTheme();
      else return;
      event.preventDefault();
    };
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  }, []);
}

function App() {
  const here = useRoute();
  const [isHelpOpen, setHelp] = useState(false);
  const [ownToken, setToken] = useState(token);
  useEffect(() => {
    const stop = onSession(() => setToken(token()));
    askTabs(); // after onSession, which hears the answer
    return stop;
  }, []);
  useKeys(() => setHelp(true));
  useEffect(() => {
    document.title = here.subject ? `${here.subject} · strew` : "strew";
    scrollTo(0, 0);
  }, [here.view, here.subject]);
  if (!ownToken) return html`<${SignIn} />`;
  const View = VIEWS[here.view] ?? Start;
  const isMachines = here.view === "members" || here.view === "machine";
  const tab = (view, text, isHere) =>
    html`<a href=${link(view)} aria-current=${isHere ? "page" : undefined}>${text}</a>`;
  return html`
    <a class="skip" href="#main" onClick=${skip}>skip to content</a>
    <header class="top">
      <a class="brand" href=${link("")} aria-label="strew, first page">
        <img src="/ui/icon.svg" alt="" width="24" height="24" /><span>strew</span>
      </a>
      <nav aria-label="views">
        ${tab("releases", "Releases", View === Releases)}
        ${tab("transfers", "Transfers", !isMachines && View !== Releases && View !== Start)}
        ${tab("members", "Machines", isMachines)}
      </nav>
      <${Connection} />
      <${Search} />
      <${ThemeButton} />
      <button class="icon keys" onClick=${() => setHelp(true)} aria-label="keys" title="keys (?)"><${Icon} name="keys" /></button>
      <button class="icon" onClick=${forget} aria-label="sign out" title="sign out"><${Icon} name="leave" /></button>
    </header>
    <div id="main" tabindex="-1">
      <${View} key=${`${here.view}/${here.subject}`} subject=${here.subject} query=${here.query} />
    </div>
    ${isHelpOpen && html`<${Help} onClose=${() => setHelp(false)} />`}
  `;
}

// Focuses the content without changing the address, which selects the view.
function skip(event) {
  event.preventDefault();
  document.getElementById("main").focus();
}

await takeToken();
applyTheme();
const place = document.getElementById("app");
place.replaceChildren();
render(html`<${App} />`, place);
