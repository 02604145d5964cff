/**
 * Keeps the page's live regions up to date, and shows the state of the connection. `web/live.py` is the other end.
 *
 * - `<div id="…" data-live>` is a region. It must be on the page in every state.
 * - `<tbody id="…" data-live-hold="run">` holds back new rows while the user points at it or has checked a row.
 *   Rows that should have left it meanwhile get `data-client-stale`.
 * - `document` gets the event `warrener:updated` after each change, before the browser paints it.
 *
 * The page listens to an event stream. Whenever that ends or stays silent, it polls, which also tells it why: the server
 * is gone, the session has ended, or a proxy buffers the stream. A hidden tab does neither, because a browser has only
 * six connections to a host.
 */

import { setLoggedOut } from "./api.js";
import { createElement } from "./elements.js";
import { morph, preserveView } from "./morph.js";
import { formatTime } from "./times.js";

const FIRST_EVENT_TIMEOUT_MS = 3_000; // The server sends a heartbeat at once.
const SILENCE_TIMEOUT_MS = 15_000; // It then sends an event at least every 10 s.
const MAX_STREAM_FAILURES = 2; // A single silent stream may have been waiting for a server to start.
const STREAM_RETRY_MS = 60_000;
const POLL_INTERVAL_MS = 2_000;
const POLL_TIMEOUT_MS = 60_000;
const MIN_RECONNECT_DELAY_MS = 500;
const MAX_RECONNECT_DELAY_MS = 5_000;
const RELEASE_CHECK_MS = 250;
const MIN_RELOAD_INTERVAL_MS = 60_000;

const [, BASE_URL, STATIC_HASH] = /^(.*)\/static\/([^/]+)\/[^/]+$/.exec(import.meta.url);

/** The latest HTML of each region, by ID. */
const regions = new Map();
/** For each element that is not up to date for the user's sake, a function that tells whether this is still needed. */
const deferred = new Map();
/** The button of each list that is holding back rows. */
const heldRowButtons = new Map();
const scrolledElements = new Set();
let releaseTimer;
let connection = new AbortController();
let state = "";
let confirmedAt = performance.timeOrigin;
let isOutdated = false;
let isAfterAction = false;
let hasServerStopped = false;
let isFailureExpected = false;
let streamRetryAt = 0;

/** Wait for some time, or until a signal is aborted. */
export function sleep(milliseconds, signal) {
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      signal.removeEventListener("abort", finish);
      resolve();
    };
    const timer = setTimeout(finish, signal.aborted ? 0 : milliseconds);
    signal.addEventListener("abort", finish);
  });
}

// The state of the connection

const LABELS = { connecting: "Connecting", live: "Live", delayed: "Delayed", polling: "Polling" };
const NOTICES = {
  lost: ["The connection to the server is lost. Reconnecting."],
  stopped: ["The server has stopped. This page continues when it is back."],
  unauthenticated: ["Your session has ended. To log in again, reload this page."],
  outdated: ["Reload this page to continue, because the server or your session has changed."],
  error: ["The server cannot update this page at the moment. Reload it to see why."],
};
/** What the owner of a personal server is told instead. Every second text is a command. */
const PERSONAL_NOTICES = {
  lost: ["The connection to the server is lost. Reconnecting. If the server has stopped, run ", "warrener ui", "."],
  stopped: ["The server has stopped. To continue, run ", "warrener ui", "."],
  unauthenticated: ["Your session has ended. To log in again, reload this page or run ", "warrener ui", "."],
};

function formatAge() {
  const seconds = Math.max(0, Math.round((Date.now() - confirmedAt) / 1000));
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7200 ? `${Math.floor(seconds / 60)} min` : `${Math.floor(seconds / 3600)} h`;
}

function setState(newState) {
  const element = document.getElementById("connection");
  if (newState === state) return;
  state = newState;
  if (!element) return;
  element.dataset.state = state;
  element.classList.toggle("is-notice", state in NOTICES);
  if (state in LABELS) {
    element.textContent = LABELS[state];
    return;
  }
  const texts = (element.hasAttribute("data-is-personal") && PERSONAL_NOTICES[state]) || NOTICES[state];
  const message = texts.map((text, index) => (index % 2 ? createElement("code", {}, text) : text));
  // Screen readers would otherwise repeat the notice every second.
  const age = createElement("span", { "aria-hidden": "true" }, ` (${formatAge()} ago)`);
  const updated = `Last updated ${formatTime(new Date(confirmedAt), "absolute")}`;
  element.replaceChildren(...message, " ", createElement("p", { class: "muted" }, updated, age));
  const timer = setInterval(() => {
    if (age.isConnected) age.textContent = ` (${formatAge()} ago)`;
    else clearInterval(timer);
  }, 1000);
}

function showUnreachable() {
  if (state !== "unauthenticated") setState(hasServerStopped ? "stopped" : "lost");
}

function hasUserInput() {
  const isChanged = (field) => field.checked !== field.defaultChecked || field.value !== field.defaultValue;
  const fields = document.querySelectorAll("form :is(input:not([type=checkbox]:not([value])), textarea)");
  return Boolean(document.querySelector("dialog[open], form[aria-busy]")) || [...fields].some(isChanged);
}

/** Reload the page, unless that loses input. Gateways of different versions must not cause a loop of reloads. */
function reloadOrAsk() {
  connection.abort();
  isOutdated = true;
  const reloadedAt = Number(sessionStorage.getItem("warrener.reloaded-at"));
  if (hasUserInput() || Date.now() - reloadedAt < MIN_RELOAD_INTERVAL_MS) {
    setState("outdated");
    return;
  }
  sessionStorage.setItem("warrener.reloaded-at", Date.now());
  location.reload();
}

// Applying updates

const hasCheckedBox = (element) => Boolean(element.querySelector("input[type=checkbox]:checked"));
const hasOpenDialog = (element) => element.matches("dialog[open], :has(dialog[open])");
const getListContainer = (list) => list.closest("table") ?? list;
const listRowIds = (list) => [...list.children].map((row) => row.getAttribute("id")).filter(Boolean);

function isListInUse(list) {
  const isPointedAt = getListContainer(list).matches(":hover") || heldRowButtons.get(list)?.matches(":hover");
  return listRowIds(list).length > 0 && (isPointedAt || hasCheckedBox(list));
}

/** Show, update or remove the button that says how many rows a list is holding back. It takes up no space. */
function showHeldRows(list, count) {
  if (!count) {
    heldRowButtons.get(list)?.parentElement.remove();
    heldRowButtons.delete(list);
    return;
  }
  if (!heldRowButtons.has(list)) {
    const button = createElement("button", { type: "button", class: "button" });
    button.addEventListener("click", () => {
      const hadFocus = button.matches(":focus-visible");
      showRegions(regions.keys(), (other) => other === list);
      if (hadFocus) list.querySelector("a, input")?.focus();
    });
    getListContainer(list).before(createElement("div", { class: "held-rows", "data-live-ignore": "" }, button));
    heldRowButtons.set(list, button);
  }
  heldRowButtons.get(list).textContent = `${count} new ${list.getAttribute("data-live-hold")}${count === 1 ? "" : "s"}`;
}

function parseRegion(region, html) {
  const template = document.createElement("template");
  const needsSvgParent = region instanceof SVGElement && region.localName !== "svg";
  template.innerHTML = needsSvgParent ? `<svg>${html}</svg>` : html;
  return (needsSvgParent ? template.content.firstChild : template.content).firstElementChild;
}

/** Bring regions of the document up to date. `isReleased` tells which lists must change even if they are in use. */
function showRegions(ids, isReleased = () => false) {
  const elements = [...ids].map((id) => document.getElementById(id)).filter(Boolean);
  const heldCounts = new Map();
  const options = {
    holdChildren(list, target) {
      if (!list.hasAttribute("data-live-hold")) return false;
      const [oldIds, newIds] = [listRowIds(list), listRowIds(target)];
      for (const row of list.children) row.toggleAttribute("data-client-stale", row.id && !newIds.includes(row.id));
      if (isReleased(list) || !isListInUse(list)) return false;
      heldCounts.set(list, newIds.filter((id) => !oldIds.includes(id)).length);
      deferred.set(list, () => isListInUse(list));
      return true;
    },
    retain(element) {
      const isRow = element.parentElement.hasAttribute("data-live-hold");
      const isNeeded = () => hasOpenDialog(element) || (isRow && hasCheckedBox(element));
      if (isNeeded()) deferred.set(element, isNeeded);
      return isNeeded();
    },
  };
  const isAffected = (other) => elements.some((region) => region.contains(other) || other.contains(region));
  for (const element of scrolledElements) {
    if (!element.isConnected) scrolledElements.delete(element);
  }
  preserveView([...[...scrolledElements].filter(isAffected), document.scrollingElement], () => {
    for (const region of elements) morph(region, parseRegion(region, regions.get(region.getAttribute("id"))), options);
    for (const list of new Set([...heldRowButtons.keys(), ...heldCounts.keys()])) {
      if (!list.isConnected || isAffected(list)) showHeldRows(list, heldCounts.get(list));
    }
    document.dispatchEvent(new Event("warrener:updated"));
  });
  if (deferred.size) releaseTimer ??= setInterval(releaseDeferred, RELEASE_CHECK_MS);
}

function releaseDeferred() {
  if ([...deferred.values()].every((isNeeded) => isNeeded())) return;
  clearInterval(releaseTimer);
  releaseTimer = undefined;
  deferred.clear();
  showRegions(regions.keys());
}

/** Return the text that a patch from the server describes. */
export function applyPatch(old, patch) {
  const pieces = old.split("<");
  return patch.flatMap((item) => (Array.isArray(item) ? pieces.slice(item[0], item[0] + item[1]) : item)).join("<");
}

function applyUpdate(update, connectedState) {
  if (update.status !== 200) {
    setState("error");
    return;
  }
  // A new session has a new CSRF token, which only a reload brings.
  if (state === "unauthenticated" || (update.static_hash && update.static_hash !== STATIC_HASH)) {
    reloadOrAsk();
    return;
  }
  const changed = [];
  for (const [id, content] of Object.entries(update.regions)) {
    const html = Array.isArray(content) ? applyPatch(regions.get(id), content) : content;
    if (html !== regions.get(id)) changed.push(id);
    regions.set(id, html);
  }
  // The user expects to see the result of an action, although the pointer is still on the list.
  if (isAfterAction) showRegions(regions.keys(), () => true);
  else if (changed.length) showRegions(changed);
  isAfterAction = false;
  if (update.title) document.title = update.title;
  confirmedAt = Date.now();
  hasServerStopped = false;
  setState(connectedState);
}

// Receiving updates

function getLiveUrl() {
  return `${BASE_URL}/live?page=${encodeURIComponent(location.pathname + location.search)}`;
}

/** Apply the stream's events until it ends or falls silent. Resolve to whether it delivered any. */
function followStream(signal) {
  return new Promise((resolve) => {
    const source = new EventSource(getLiveUrl());
    let hasDelivered = false;
    let watchdog = setTimeout(finish, FIRST_EVENT_TIMEOUT_MS);

    function finish() {
      source.close();
      clearTimeout(watchdog);
      signal.removeEventListener("abort", finish);
      resolve(hasDelivered);
    }

    function handleSilence() {
      showUnreachable();
      finish();
    }

    function listen(name, handle) {
      source.addEventListener(name, (event) => {
        hasDelivered = true;
        clearTimeout(watchdog);
        watchdog = setTimeout(handleSilence, SILENCE_TIMEOUT_MS);
        handle(JSON.parse(event.data));
      });
    }

    listen("update", (update) => applyUpdate(update, "live"));
    listen("heartbeat", (heartbeat) => {
      if (state === "live" || state === "delayed") setState(heartbeat.is_delayed ? "delayed" : "live");
      if (state === "live") confirmedAt = Date.now();
    });
    listen("stopped", () => {
      hasServerStopped = true;
      isFailureExpected = true; // The next request may still reach the server that is stopping.
      setState("connecting"); // Another gateway may take over.
      finish();
    });
    source.addEventListener("error", finish);
    signal.addEventListener("abort", finish);
  });
}

/** Fetch and apply one update. Return whether the server answered with one. */
async function poll(signal) {
  let update;
  const watchdog = setTimeout(showUnreachable, SILENCE_TIMEOUT_MS);
  try {
    const timeout = AbortSignal.timeout(POLL_TIMEOUT_MS);
    const response = await fetch(getLiveUrl(), { signal: AbortSignal.any([signal, timeout]) });
    if (response.status === 401) {
      setState("unauthenticated");
      setLoggedOut(true);
      connection.abort(); // The next attempt is made when the user comes back to this tab.
    }
    if (response.ok) update = await response.json();
  } catch {
    // The server is unreachable, or the signal was aborted.
  }
  clearTimeout(watchdog);
  if (signal.aborted) return false;
  if (update) applyUpdate(update, "polling");
  else if (!isFailureExpected) showUnreachable();
  isFailureExpected = false;
  return Boolean(update);
}

async function stayConnected(signal) {
  let reconnectDelay = MIN_RECONNECT_DELAY_MS;
  let streamFailures = 0;
  while (!signal.aborted) {
    if (Date.now() >= streamRetryAt) {
      const hasDelivered = await followStream(signal);
      if (signal.aborted) return;
      streamFailures = hasDelivered ? 0 : streamFailures + 1;
      streamRetryAt = streamFailures < MAX_STREAM_FAILURES ? 0 : Date.now() + STREAM_RETRY_MS;
      if (hasDelivered) reconnectDelay = MIN_RECONNECT_DELAY_MS;
    }
    const wasReachable = state !== "lost" && !hasServerStopped;
    if (await poll(signal)) {
      if (!wasReachable) [streamFailures, streamRetryAt] = [0, 0]; // The outage explains why the stream failed.
      await sleep(streamRetryAt ? POLL_INTERVAL_MS : MIN_RECONNECT_DELAY_MS, signal);
    } else {
      await sleep(reconnectDelay * (0.5 + Math.random() / 2), signal);
      reconnectDelay = Math.min(2 * reconnectDelay, MAX_RECONNECT_DELAY_MS);
    }
  }
}

/** Start a new connection, whose first update is always fresh, or only end the old one if the tab is hidden. */
function reconnect() {
  connection.abort();
  connection = new AbortController();
  if (isOutdated) return;
  if (!state || (document.hidden && state in LABELS)) setState("connecting");
  if (document.hidden) return;
  stayConnected(connection.signal);
}

if (document.querySelector("[data-live]")) {
  document.addEventListener("visibilitychange", reconnect);
  document.addEventListener("warrener:refresh", (event) => {
    event.preventDefault();
    isAfterAction = true;
    reconnect();
  });
  document.addEventListener(
    "scroll",
    ({ target }) => target instanceof Element && scrolledElements.add(target),
    { capture: true, passive: true },
  );
  addEventListener("online", reconnect);
  addEventListener("focus", () => state === "unauthenticated" && reconnect());
  addEventListener("pagehide", () => connection.abort());
  addEventListener("pageshow", (event) => event.persisted && reconnect());
  reconnect();
}
