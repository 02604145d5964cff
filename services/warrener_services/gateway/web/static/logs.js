/**
 * The log viewer of `templates/log_viewer.html`.
 *
 * It holds the whole stored log, which is about one megabyte at most, so that search and line numbers cover all of it.
 * The document has only a range of the lines, which moves as the user scrolls. New output arrives by long polling,
 * which also works through a proxy that buffers. Only the server decides when a log is complete.
 */

import { createElement } from "./elements.js";
import { sleep } from "./live.js";
import { LogText } from "./log_text.js";
import { morph } from "./morph.js";

const PAGE_LINES = 500;
const MAX_VISIBLE_LINES = 2_000;
const MAX_MARKS_PER_LINE = 200;
const LOAD_MARGIN_PX = 400;
const TOP_BAR_PX = 48;
const BOTTOM_MARGIN_PX = 8;
const WAIT_S = 20;
const REQUEST_TIMEOUT_MS = 60_000;
const RETRY_MS = 2_000;
const PAGE_CHECK_MS = 500;
const LINK = /https:\/\/[\w.-]+(?:[!#-&*-;=?-Z_a-z~]*[\w/=#])?/g;

const viewer = document.getElementById("log");
const getPart = (name) => document.getElementById(`log-${name}`);
const box = getPart("lines");
const search = getPart("search");
const follow = getPart("follow");
const formatCount = (count, noun) => `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;

let log = new LogText();
/** The latest page from the REST API, or `null` before the first. */
let page = null;
let attempt = viewer.dataset.attempt;
let followsLatestAttempt = !attempt;
let hasLateChunks = false;
let connection = new AbortController();

/** The lines that pass the filters, of which those from `first` up to `end` are in the document. */
let filtered = [];
let first = 0;
let end = 0;
const elements = new Map();
let pattern = null;
let matches = [];
let currentMatch = null;
let linkedLine = null;
let lastScrollTop = 0;

// Rendering

function findRanges(text, expression) {
  const ranges = [];
  for (const match of text.matchAll(expression)) {
    if (ranges.push([match.index, match.index + match[0].length]) === MAX_MARKS_PER_LINE) break;
  }
  return ranges;
}

/** Return a line's text as nodes, split wherever a style, a match or a link begins or ends. */
function renderText({ text, styles }) {
  const marks = pattern ? findRanges(text, pattern) : [];
  const links = findRanges(text, LINK);
  const cuts = new Set([0, text.length, ...styles.map(({ start }) => start), ...marks.flat(), ...links.flat()]);
  const offsets = [...cuts].sort((a, b) => a - b);
  return offsets.slice(0, -1).map((offset, index) => {
    const covers = ([start, stop]) => start <= offset && offset < stop;
    const className = styles.findLast(({ start }) => start <= offset)?.className;
    const link = links.find(covers);
    let node = text.slice(offset, offsets[index + 1]);
    if (className) node = createElement("span", { class: className }, node);
    if (marks.some(covers)) node = createElement("mark", {}, node);
    if (link) node = createElement("a", { href: text.slice(...link), rel: "noreferrer", target: "_blank" }, node);
    return node;
  });
}

function renderLine(line) {
  const { number } = line;
  const url = new URL(`#L${number}`, location.href);
  url.searchParams.set("attempt", attempt);
  const element = createElement(
    "div",
    { class: "log-line", id: `L${number}` },
    // The style sheet shows the number, so that it is not copied with the text.
    createElement("a", { class: "log-number", href: url, tabindex: -1, "data-line": number, "aria-label": `Line ${number}` }),
    createElement("span", { class: "log-text" }, ...renderText(line)),
  );
  element.classList.toggle("is-stderr", line.stream === "stderr");
  element.classList.toggle("is-notice", line.isNotice);
  element.classList.toggle("is-current", line === currentMatch || line === linkedLine);
  return element;
}

function redrawLines(lines) {
  for (const line of lines) {
    if (elements.has(line)) morph(elements.get(line), renderLine(line));
  }
}

/** Put a range of the filtered lines into the document. The lines that are already there stay where they are. */
function showRange(newFirst, newEnd) {
  [first, end] = [Math.max(0, newFirst), Math.min(filtered.length, newEnd)];
  const lines = new Set(filtered.slice(first, end));
  const boxTop = box.getBoundingClientRect().top;
  const isVisible = (line) => elements.get(line)?.getBoundingClientRect().bottom > boxTop;
  const anchor = follow.checked ? null : elements.get([...lines].find(isVisible));
  const anchorTop = anchor?.getBoundingClientRect().top;

  box.querySelector(".log-tail")?.remove();
  for (const [line, element] of elements) {
    if (lines.has(line)) continue;
    element.remove();
    elements.delete(line);
  }
  let cursor = box.firstElementChild;
  for (const line of lines) {
    if (!elements.has(line)) elements.set(line, box.insertBefore(renderLine(line), cursor));
    cursor = elements.get(line).nextElementSibling;
  }
  if (anchor) box.scrollTop += anchor.getBoundingClientRect().top - anchorTop;
  lastScrollTop = box.scrollTop;
}

/** Apply the search and the filters, and show the result near the lines that were shown before. */
function refresh() {
  const stream = getPart("stream").value;
  const firstNumber = filtered[first]?.number ?? 0;
  const ofStream = stream ? log.lines.filter((line) => line.stream === stream) : log.lines;
  matches = pattern ? ofStream.filter((line) => line.text.search(pattern) >= 0) : [];
  filtered = pattern && getPart("only-matching").checked ? matches : ofStream;
  if (follow.checked || box.querySelector(".log-tail")) {
    showRange(filtered.length - PAGE_LINES, filtered.length);
    box.scrollTop = box.scrollHeight;
    lastScrollTop = box.scrollTop;
  } else {
    const index = filtered.findLastIndex((line) => line.number <= firstNumber);
    const start = Math.max(0, Math.min(index, filtered.length - PAGE_LINES));
    showRange(start, start + Math.min(end - first + PAGE_LINES, MAX_VISIBLE_LINES));
  }
  document.getElementById("log").classList.toggle("is-empty", !log.lines.length && !stream);
  getPart("count").textContent = formatCount(log.lines.length, "line");
  getPart("download").search = new URLSearchParams({ ...(attempt && { attempt }), ...(stream && { stream }) });
  showMatchCount();
  fitToWindow();
}

function showMatchCount() {
  const position = matches.indexOf(currentMatch) + 1;
  const count = formatCount(matches.length, "line");
  setText(getPart("matches"), pattern ? `${position ? `${position.toLocaleString("en")} of ` : ""}${count}` : "");
}

/** Set the text of a status. Screen readers repeat it whenever it is set. */
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function scrollToLine(line) {
  follow.checked = false;
  const index = filtered.indexOf(line);
  if (index < first || index >= end) showRange(index - PAGE_LINES, index + PAGE_LINES);
  const target = elements.get(line).querySelector("mark") ?? elements.get(line);
  const [place, view] = [target.getBoundingClientRect(), box.getBoundingClientRect()];
  box.scrollTop += place.top - view.top - box.clientHeight / 3;
  if (place.left < view.left || place.right > view.right) box.scrollLeft += place.left - view.left - box.clientWidth / 3;
  lastScrollTop = box.scrollTop;
  const { top, bottom } = target.getBoundingClientRect();
  if (top < TOP_BAR_PX || bottom > innerHeight) viewer.scrollIntoView({ block: "nearest" });
}

/** Let the viewer end at the window's edge, so that its last lines are visible. It grows as the page scrolls down. */
function fitToWindow() {
  const { top, bottom } = box.getBoundingClientRect();
  const footerHeight = viewer.getBoundingClientRect().bottom - bottom;
  box.style.setProperty("--available-height", `${Math.floor(innerHeight - top - footerHeight - BOTTOM_MARGIN_PX)}px`);
  if (follow.checked) box.scrollTop = box.scrollHeight;
}

function showStatus() {
  const sentences = [];
  if (page.cached_from) sentences.push(`The task did not run again. This log is from run ${page.cached_from}.`);
  if (page.live_limit_reached) sentences.push("The log is too long to follow. Its end appears when the attempt ends.");
  else if (page.open) sentences.push(log.lines.length ? "More output may follow." : "No output yet.");
  else sentences.push(log.lines.length ? "End of the log." : "Nothing was printed.");
  if (log.hasMissingText) sentences.push("Some output is missing. The download includes it if the job's site has kept it.");
  setText(getPart("status"), `${page.latest_attempt > 1 ? `Attempt ${page.attempt}. ` : ""}${sentences.join(" ")}`);
  getPart("new-attempt").hidden = !followsLatestAttempt || page.latest_attempt === page.attempt;
  getPart("new-attempt").textContent = `Show attempt ${page.latest_attempt}`;
}

// Searching and linking

function selectMatch(line) {
  const previous = currentMatch;
  currentMatch = line ?? null;
  redrawLines([previous, currentMatch]);
  if (currentMatch) scrollToLine(currentMatch);
  showMatchCount();
}

function selectNextMatch(step) {
  const index = matches.indexOf(currentMatch);
  selectMatch(matches.at((index < 0 ? Math.min(step, 0) : index + step) % matches.length));
}

function updateSearch() {
  pattern = search.value ? new RegExp(search.value.replace(/[^\w\s]/g, "\\$&"), "gi") : null;
  refresh();
  redrawLines(elements.keys());
  // With a filter, the end of the log is still of interest. Otherwise the user is looking for a place in it.
  selectMatch(follow.checked && getPart("only-matching").checked ? null : matches[0]);
}

/** Highlight the line that the URL's fragment names, and return it. */
function selectLinkedLine() {
  const previous = linkedLine;
  linkedLine = log.lines[/^#L(\d+)$/.exec(location.hash)?.[1] - 1];
  redrawLines([previous, linkedLine]);
  return linkedLine;
}

function goToLinkedLine() {
  if (filtered.includes(selectLinkedLine())) scrollToLine(linkedLine);
}

// Loading

class LogRequestError extends Error {}

async function fetchPage(previous, wait, signal) {
  const query = new URLSearchParams({
    ...(attempt && { attempt }),
    stdout_start: previous?.next_stdout ?? 0,
    stderr_start: previous?.next_stderr ?? 0,
    wait_s: wait,
  });
  const response = await fetch(`${viewer.dataset.logsUrl}?${query}`, {
    signal: AbortSignal.any([signal, AbortSignal.timeout(REQUEST_TIMEOUT_MS)]),
  });
  if (response.status === 401) throw new LogRequestError("Your session has ended, so the log is not updated.");
  if (response.status === 404) throw new LogRequestError(`There is no log: ${(await response.json()).problems[0]}.`);
  if (!response.ok) throw new Error(`status ${response.status}`);
  return response.json();
}

/** Read the log from its beginning, and replace what is shown only when all of it has arrived. */
async function loadWholeLog(signal) {
  const loaded = new LogText();
  let latest = null;
  let hasGaps = false;
  do {
    latest = await fetchPage(latest, 0, signal);
    attempt = latest.attempt;
    loaded.append(latest.chunks);
    hasGaps ||= latest.chunks.some((chunk) => chunk.missing);
  } while (latest.has_more);
  const isFirst = box.querySelector(".log-tail");
  [log, page, hasLateChunks] = [loaded, latest, hasGaps && latest.open];
  refresh();
  if (!isFirst) return;
  if (search.value) updateSearch(); // The user was faster than the log.
  goToLinkedLine();
}

async function loadNextPage(signal) {
  page = await fetchPage(page, page.open ? WAIT_S : 0, signal);
  if (!page.chunks.length) return;
  hasLateChunks ||= page.chunks.some((chunk) => chunk.missing);
  const unfinished = log.listUnfinishedLines();
  log.append(page.chunks);
  redrawLines(unfinished);
  refresh();
}

function switchToLatestAttempt() {
  [attempt, page, filtered, follow.checked] = [page.latest_attempt, null, [], true];
  getPart("new-attempt").hidden = true;
}

async function followLog(signal) {
  while (!signal.aborted) {
    try {
      await (page ? loadNextPage(signal) : loadWholeLog(signal));
      if (!page.open && hasLateChunks) await loadWholeLog(signal); // What was missing may have arrived out of order.
      showStatus();
      if (page.open) continue;
      // A user who is reading this attempt gets a button instead.
      if (!followsLatestAttempt || !follow.checked || page.latest_attempt === page.attempt) return;
      switchToLatestAttempt();
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof LogRequestError) {
        setText(getPart("status"), error.message);
        return;
      }
      if (page?.open === false && !hasLateChunks) return; // The log is complete.
      setText(getPart("status"), "The server is not responding, so the log may be incomplete. Retrying.");
      await sleep(RETRY_MS, signal);
    }
  }
}

/** Follow the log until it is closed. After that, look again only if the page has changed, as it does for a retry. */
async function stayUpToDate(signal) {
  let hasPageChanged = false;
  document.addEventListener("warrener:updated", () => (hasPageChanged = true), { signal });
  while (!signal.aborted) {
    await followLog(signal);
    while (!hasPageChanged && !signal.aborted) await sleep(PAGE_CHECK_MS, signal);
    hasPageChanged = false;
  }
}

function reconnect() {
  connection.abort();
  connection = new AbortController();
  if (!document.hidden) stayUpToDate(connection.signal);
}

// Controls

function hasSelectedText() {
  const selection = getSelection();
  return !selection.isCollapsed && selection.getRangeAt(0).intersectsNode(box);
}

function handleScroll() {
  const { scrollTop, scrollHeight, clientHeight } = box;
  const below = scrollHeight - scrollTop - clientHeight;
  const movement = scrollTop - lastScrollTop;
  lastScrollTop = scrollTop;
  if (!page || !movement) return;
  if (movement < 0 && below > 2) follow.checked = false;
  if (movement > 0 && below <= 2 && end === filtered.length && !hasSelectedText()) follow.checked = true;
  if (movement < 0 && scrollTop < LOAD_MARGIN_PX && first > 0) {
    showRange(first - PAGE_LINES, Math.min(end, first - PAGE_LINES + MAX_VISIBLE_LINES));
  } else if (movement > 0 && below < LOAD_MARGIN_PX && end < filtered.length) {
    showRange(Math.max(first, end + PAGE_LINES - MAX_VISIBLE_LINES), end + PAGE_LINES);
  }
}

function updateWrapping() {
  box.classList.toggle("is-wrapped", getPart("wrap").checked);
  if (follow.checked) box.scrollTop = box.scrollHeight;
  lastScrollTop = box.scrollTop;
}

function updateFilters() {
  if (!page) return;
  refresh();
  if (!follow.checked && matches.includes(currentMatch)) scrollToLine(currentMatch);
}

box.addEventListener("scroll", handleScroll, { passive: true });
box.addEventListener("click", (event) => {
  const link = event.target.closest(".log-number");
  if (!link || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  history.replaceState(null, "", link.href);
  followsLatestAttempt = follow.checked = false;
  selectLinkedLine();
});
search.addEventListener("input", () => page && updateSearch());
search.addEventListener("keydown", (event) => event.key === "Enter" && selectNextMatch(event.shiftKey ? -1 : 1));
getPart("next").addEventListener("click", () => selectNextMatch(1));
getPart("previous").addEventListener("click", () => selectNextMatch(-1));
getPart("wrap").addEventListener("change", updateWrapping);
for (const name of ["only-matching", "stream", "follow"]) getPart(name).addEventListener("change", updateFilters);
getPart("start").addEventListener("click", () => filtered.length && scrollToLine(filtered[0]));
getPart("new-attempt").addEventListener("click", () => {
  switchToLatestAttempt();
  reconnect();
});
document.addEventListener("selectionchange", () => hasSelectedText() && (follow.checked = false));
document.addEventListener("visibilitychange", reconnect);
addEventListener("hashchange", goToLinkedLine);
for (const name of ["scroll", "resize"]) addEventListener(name, fitToWindow, { passive: true });
document.addEventListener("warrener:updated", fitToWindow);
fitToWindow();
updateWrapping();
reconnect();
