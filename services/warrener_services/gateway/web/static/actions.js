/**
 * Submits forms to the REST API. The UI has no routes of its own that change anything.
 *
 *     <form data-method="POST" action="/api/v1/runs/abc/cancel" data-confirm="Cancel this run?">
 *
 * Options are attributes of the form. The submit button can override each of them, and the URL with `formaction`.
 *
 * - `data-method`: POST, PUT or DELETE.
 * - `data-confirm`: a question to ask first. `{count}` is the number of requests.
 * - `data-success`: the message to announce afterwards.
 * - `data-redirect`: the page to open afterwards. `{runs.0.id}` is a value of the response.
 * - `data-reveal`: the ID of a hidden element to show afterwards. Its `data-value`, such as `token`, names the field of
 *   the response that goes into its `code` element and copy button. This shows a secret without storing it anywhere.
 * - `data-bulk-summary`: for a command on several runs, how the report of its results begins. The page that
 *   `data-redirect` opens shows the report in `#bulk-result`.
 * - `data-each`: the name of a field. One request is sent for each of its values, such as checked boxes.
 *
 * The fields form a JSON object. `a.b` names a nested value, `a[]` an item of a list, and `\.` is a literal dot. A
 * field whose name appears in the URL as `{name}` goes there instead. Use `{name:path}` if the route accepts slashes in
 * it. Fields have these attributes:
 *
 * - `data-type`: `number`, `boolean`, `json`, or `list` for one string on each line. The default follows from `type`.
 * - `data-in="query"`: send the field in the query string. A DELETE request sends all of its fields there.
 * - `data-upload-url`: where a file field uploads its file first. Its value is then the name, digest and size.
 * - `data-send-empty`: send the field even if it is empty.
 * - `data-problem-key`: how the API's problems with this field begin, such as `params.day`. They appear next to it.
 * - `data-label`: the name of the field in messages, and of the item in the results of `data-each`.
 *
 * If the API answers that a request has two readings, each choice becomes a button that submits the form again.
 *
 * `<button data-dialog="ID">` opens a dialog, and `<button data-dialog-close>` closes the one that it is in.
 *
 * Forms are read with `getAttribute`, because a field hides the form's property of the same name, such as `dataset`.
 */

const REQUEST_TIMEOUT_MS = 60_000;
const STATUS_DURATION_MS = 6_000;
const MAX_CONCURRENT_REQUESTS = 3; // A browser has six connections to a host, and other tabs need some of them.
const BULK_RESULT_KEY = "warrener-bulk-result";
const PLACEHOLDER = /\{([^{}]+)\}/g;

/**
 * @typedef {{method: string, url: string, body: string | undefined, label: string}} ApiRequest
 * @typedef {{state: "success" | "pending" | "error", messages: string[], body?: any}} Outcome
 */

/** JSON text that is sent unchanged. `JSON.parse` would round integers above 2^53. */
class RawJson {
  constructor(text) {
    this.text = text;
  }
}

/** The text of a field is not a value of the field's type. */
class FieldError extends Error {
  constructor(field, problem) {
    super(`${field.dataset.label ?? field.name}: ${problem}`);
    this.field = field;
  }
}

const uploadedFiles = new WeakMap();
const busyForms = new WeakSet();
const status = createElement("div", { id: "action-status", role: "status" });
let statusTimer;

/** Create an element with attributes and children. A string becomes a text node. */
export function createElement(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** Show a message for a few seconds, and announce it to screen readers. */
export function announce(message) {
  status.textContent = message;
  clearTimeout(statusTimer);
  statusTimer = setTimeout(() => status.replaceChildren(), STATUS_DURATION_MS);
}

// Building requests

function getFieldType(field) {
  if (field.dataset.type) return field.dataset.type;
  if (isSwitch(field)) return "boolean";
  return field.type === "range" ? "number" : field.type;
}

/** Return whether a field is a checkbox that stands for true or false, as opposed to one that selects a value. */
function isSwitch(field) {
  return field.type === "checkbox" && !field.hasAttribute("value");
}

/** Return the values that a form submits, each as `{field, text}`. */
function listEntries(form, submitter) {
  const entries = [];
  for (const field of form.elements) {
    if (!field.name || field.matches(":disabled, fieldset, output")) continue;
    if (field.matches("button, [type=submit]") && field !== submitter) continue;
    if (field.closest(".choice") && !field.closest(".choice").contains(submitter)) continue;
    let texts = [field.value];
    if (isSwitch(field)) texts = [String(field.checked)];
    else if (field.type === "checkbox" || field.type === "radio") texts = field.checked ? texts : [];
    else if (field.type === "select-multiple") texts = [...field.selectedOptions].map((option) => option.value);
    for (const text of texts) {
      if (text !== "" || field.hasAttribute("data-send-empty")) entries.push({ field, text });
    }
  }
  return entries;
}

/** Convert text to a JSON number without rounding it. People also write `007`, `+1`, `.5` and `5.`. */
function parseNumber(field, text) {
  const match = /^(?:\+|(-))?(?=\.?\d)0*(\d*)(?:\.(\d*))?(e[-+]?\d+)?$/i.exec(text.trim());
  if (!match) throw new FieldError(field, "enter a number");
  const [, sign = "", whole, fraction, exponent = ""] = match;
  return new RawJson(`${sign}${whole || "0"}${fraction ? `.${fraction}` : ""}${exponent}`);
}

function parseValue({ field, text }) {
  switch (getFieldType(field)) {
    case "number":
      return parseNumber(field, text);
    case "file":
      return uploadedFiles.get(field);
    case "boolean":
      return text === "true";
    case "list":
      return text.split("\n").map((line) => line.trim()).filter(Boolean);
    case "datetime-local":
      return new Date(text).toISOString();
    case "json":
      try {
        JSON.parse(text);
      } catch (error) {
        throw new FieldError(field, `enter valid JSON (${error.message})`);
      }
      return new RawJson(text);
    default:
      return text;
  }
}

/** Store a value in nested maps under a field's name. Unlike objects, maps have no special keys. */
function setNested(root, name, value) {
  const keys = name.replace(/\[\]$/, "").split(/(?<!\\)\./).map((key) => key.replaceAll("\\.", "."));
  const last = keys.pop();
  let parent = root;
  for (const key of keys) {
    if (!parent.has(key)) parent.set(key, new Map());
    parent = parent.get(key);
  }
  parent.set(last, name.endsWith("[]") ? [...(parent.get(last) ?? []), value] : value);
}

function formatJson(value) {
  if (value instanceof RawJson) return value.text;
  if (Array.isArray(value)) return `[${value.map(formatJson).join(",")}]`;
  if (value instanceof Map) {
    return `{${[...value].map(([key, item]) => `${JSON.stringify(key)}:${formatJson(item)}`).join(",")}}`;
  }
  return JSON.stringify(value);
}

/** Encode text as one segment of a path, by the same rule as `quote_segment` in `warrener/api/links.py`. */
export function quoteSegment(text) {
  const encoded = encodeURIComponent(text);
  const isSegment = !["", ".", ".."].includes(text) && !text.includes("/");
  return isSegment ? encoded : encodeURIComponent(encoded.replaceAll(".", "%2E") || "%00");
}

/** @returns {ApiRequest} */
function buildRequest(method, action, entries, label = "") {
  const inPath = new Set();
  const path = action.replace(PLACEHOLDER, (_, placeholder) => {
    const [name, type] = placeholder.split(":");
    const text = entries.find(({ field }) => field.name === name)?.text ?? "";
    inPath.add(name);
    // A proxy may decode slashes and then resolve dot segments, which would send the request to another route.
    const isSafePath = type === "path" && !text.split("/").some((part) => part === "." || part === "..");
    return isSafePath ? encodeURIComponent(text) : quoteSegment(text);
  });
  const url = new URL(path, location.href);
  const body = new Map();
  for (const entry of entries.filter(({ field }) => !inPath.has(field.name))) {
    const { name, dataset } = entry.field;
    const value = parseValue(entry);
    if (method === "DELETE" || dataset.in === "query") {
      for (const item of [value].flat()) {
        url.searchParams.append(name.replace(/\[\]$/, ""), item instanceof RawJson ? item.text : item);
      }
    } else {
      setNested(body, name, value);
    }
  }
  return { method, url: url.href, body: method === "DELETE" ? undefined : formatJson(body), label };
}

function getOption(form, submitter, name) {
  return submitter?.getAttribute(`data-${name}`) ?? form.getAttribute(`data-${name}`);
}

/** @returns {ApiRequest[]} */
function buildRequests(form, submitter) {
  const method = getOption(form, submitter, "method").toUpperCase();
  const action = submitter?.getAttribute("formaction") ?? form.getAttribute("action");
  const each = getOption(form, submitter, "each");
  const entries = listEntries(form, submitter);
  if (!each) return [buildRequest(method, action, entries)];
  const shared = entries.filter(({ field }) => field.name !== each);
  return entries
    .filter(({ field }) => field.name === each)
    .map((item) => buildRequest(method, action, [item, ...shared], item.field.dataset.label ?? item.text));
}

// Sending requests

/**
 * @param {ApiRequest} request
 * @returns {Promise<Outcome>}
 */
async function send({ method, url, body }) {
  const headers = {
    Accept: "application/json",
    "Content-Type": "application/json",
    "X-CSRF-Token": document.querySelector('meta[name="csrf-token"]')?.content ?? "",
  };
  let response;
  try {
    response = await fetch(url, { method, headers, body, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
  } catch {
    const message = "The server did not respond. Check whether the action took effect before you try again.";
    return { state: "error", messages: [message] };
  }
  const result = await response.json().catch(() => null);
  if (response.status === 401) {
    const message = "Your session has ended, so nothing was changed. Run `warrener ui` or reload to log in again.";
    return { state: "error", messages: [message] };
  }
  if (!response.ok) {
    const messages = result?.problems ?? [`The server responded with status ${response.status}.`];
    return { state: "error", messages, body: result };
  }
  if (typeof result?.pending === "string" && result.pending) {
    return { state: "pending", messages: [result.pending], body: result };
  }
  return { state: "success", messages: [], body: result };
}

/** Send a few requests at a time, and return their outcomes in the order of the requests. */
async function sendAll(requests, onProgress) {
  const outcomes = [];
  const queue = requests.entries();
  let finished = 0;
  const sendQueued = async () => {
    for (const [index, request] of queue) {
      outcomes[index] = await send(request);
      onProgress(++finished);
    }
  };
  await Promise.all(Array.from({ length: MAX_CONCURRENT_REQUESTS }, sendQueued));
  return outcomes;
}

/** Upload and describe a file. The server says where to continue, so what it already has is not sent again. */
async function upload(field, file, onProgress) {
  const report = (verb) => (bytes) => onProgress(`${verb} ${file.name}: ${Math.floor((100 * bytes) / (file.size || 1))} %`);
  const { hashFile, uploadFile } = await import("./uploads.js");
  try {
    const digest = await hashFile(file, report("Reading"));
    const url = new URL(field.dataset.uploadUrl, location.href);
    url.pathname += `/${digest}`;
    await uploadFile(file, digest, url, report("Uploading"));
    const name = file.name.slice(-200).replace(/^[^\p{L}\p{Nd}]|[^\p{L}\p{M}\p{Nd} .+()-]/gu, "_");
    return { name, digest, size_bytes: file.size };
  } catch (error) {
    throw new FieldError(field, error.message);
  }
}

// Showing results

function clearResult(form) {
  form.querySelector(".action-result")?.remove();
  for (const problem of form.querySelectorAll(".field-problem")) problem.remove();
  for (const field of form.elements) field.removeAttribute("aria-invalid");
}

/** Show each problem next to the field that it is about, inside the field's label, and return the other problems. */
function showFieldProblems(form, problems) {
  const fields = [...form.querySelectorAll("[data-problem-key]")];
  const others = problems.filter((problem) => {
    const isAbout = ({ dataset: { problemKey } }) =>
      problem.startsWith(problemKey) && ":.[".includes(problem[problemKey.length]);
    const field = fields.find(isAbout);
    if (!field) return true;
    const text = problem.replace(`${field.dataset.problemKey}: `, "");
    field.setAttribute("aria-invalid", "true");
    field.after(createElement("small", { class: "field-problem", role: "alert" }, text));
    return false;
  });
  form.querySelector("[aria-invalid]")?.focus();
  return others;
}

function showResult(form, state, summary, items = []) {
  form.querySelector(".action-result")?.remove();
  const role = state === "error" ? "alert" : "status";
  const result = createElement("div", { class: `action-result is-${state}`, role, "data-live-ignore": "" });
  result.append(createElement("p", {}, summary));
  if (items.length) result.append(createElement("ul", {}, ...items.map((item) => createElement("li", {}, item))));
  // A live update can remove the form while its request is in progress.
  if (form.isConnected) (form.querySelector("[data-result]") ?? form).append(result);
  else announce([summary, ...items].join(" "));
  return result;
}

/** Offer the choices of a request that has two readings. Its buttons replace the form's own until it is sent again. */
function showChoices(form, { cause, choices }) {
  const result = showResult(form, "pending", `${cause[0].toUpperCase()}${cause.slice(1)}.`);
  result.classList.add("has-choices");
  result.setAttribute("role", "alert");
  const rows = choices.map(({ label, choose, variables }) => {
    const fields = variables.map((name) => {
      const input = createElement("input", { name: `variables.${name}`, autocomplete: "off", "data-send-empty": "" });
      return createElement("label", { class: "field" }, createElement("span", {}, name), input);
    });
    const attributes = { class: "button", name: "choose", value: JSON.stringify(choose), "data-type": "json" };
    return createElement("div", { class: "choice" }, ...fields, createElement("button", attributes, label));
  });
  result.append(...rows);
  result.tabIndex = -1;
  result.focus(); // Neither choice is the default.
}

/** Show a line for each item of a `data-each` form, with the failures first. */
function showItemResults(form, requests, outcomes) {
  const listItems = (state) =>
    outcomes.flatMap((outcome, index) =>
      outcome.state === state ? [`${requests[index].label}: ${outcome.messages.join("; ") || "done"}`] : [],
    );
  const [failed, pending, succeeded] = ["error", "pending", "success"].map(listItems);
  let summary = `${succeeded.length} of ${outcomes.length} succeeded`;
  if (failed.length) summary += `, ${failed.length} failed`;
  if (pending.length) summary += `, ${pending.length} pending`;
  const state = failed.length ? "error" : pending.length ? "pending" : "success";
  showResult(form, state, `${summary}.`, [...failed, ...pending, ...succeeded]);
}

/** Keep the results of a command on several runs for the next page. A run may have changed since its preview. */
function saveBulkResult(form, start, results) {
  const items = results.filter(({ problem }) => problem).map(({ run, problem }) => {
    const row = form.querySelector(`[value="${CSS.escape(run)}"]`)?.closest("tr");
    const subject = row?.querySelector(".run-subject")?.textContent.trim();
    return `Not affected${subject ? ` (${subject})` : ""}: ${problem}`;
  });
  const total = `${results.length} ${results.length === 1 ? "run" : "runs"}`;
  const summary = `${start} for ${items.length ? `${results.length - items.length} of ` : ""}${total}.`;
  try {
    sessionStorage.setItem(BULK_RESULT_KEY, JSON.stringify({ summary, items }));
  } catch {
    alert([summary, ...items].join("\n")); // The browser blocks storage, so the next page cannot show the results.
  }
}

/** Show once what `saveBulkResult` has kept. */
function showBulkResult(container) {
  let saved;
  try {
    saved = JSON.parse(sessionStorage.getItem(BULK_RESULT_KEY));
    sessionStorage.removeItem(BULK_RESULT_KEY);
  } catch {
    return; // The browser blocks storage.
  }
  if (saved) showResult(container, saved.items.length ? "error" : "success", saved.summary, saved.items);
}

/** Ask a question in a modal dialog, and return whether the user confirmed. */
function askForConfirmation(question, submitter) {
  const label = submitter?.textContent.trim() || "Confirm";
  const buttons = createElement(
    "form",
    { method: "dialog", class: "dialog-actions" },
    createElement("button", { class: "button", autofocus: "" }, "Go back"),
    createElement("button", { class: submitter?.className || "button", value: "confirmed" }, label),
  );
  const dialog = createElement(
    "dialog",
    { class: "confirm", role: "alertdialog", "aria-labelledby": "confirm-question" },
    createElement("p", { id: "confirm-question" }, question),
    buttons,
  );
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(dialog.returnValue === "confirmed");
    });
  });
}

/** Bring the page up to date. `live.js` cancels the event if it can do that without a reload. */
function refreshPage({ mayReload }) {
  const isUnhandled = document.dispatchEvent(new Event("warrener:refresh", { cancelable: true }));
  if (isUnhandled && mayReload) location.reload();
}

function fillFromResponse(template, body) {
  return template.replace(PLACEHOLDER, (_, path) =>
    quoteSegment(String(path.split(".").reduce((value, key) => value?.[key], body) ?? "")),
  );
}

/** Show a field of a response in an element, until the user leaves the page. */
function reveal(element, body) {
  const show = (text) => {
    element.querySelector("code").textContent = element.querySelector("[data-copy]").dataset.copy = text;
    element.hidden = !text;
  };
  show(body[element.dataset.value]);
  element.querySelector("[data-copy]").focus();
  addEventListener("pagehide", () => show(""), { once: true }); // The back button could restore the page.
}

/** Mark a form as busy. Its button is not `disabled`, because that would take the keyboard focus away from it. */
function setBusy(form, submitter, isBusy) {
  if (isBusy) {
    busyForms.add(form);
    form.setAttribute("aria-busy", "true");
    submitter?.setAttribute("aria-disabled", "true");
  } else {
    busyForms.delete(form);
    form.removeAttribute("aria-busy");
    submitter?.removeAttribute("aria-disabled");
  }
}

/** Submit a form and show the result. Return whether the browser is now opening another page. */
async function submit(form, submitter) {
  // A live update can change the form while the user reads the question, so read everything beforehand.
  const [question, success, redirect, each, revealed] = ["confirm", "success", "redirect", "each", "reveal"].map(
    (name) => getOption(form, submitter, name),
  );
  for (const field of form.querySelectorAll("[data-upload-url]")) {
    const files = [];
    for (const file of field.files) files.push(await upload(field, file, (text) => showResult(form, "pending", text)));
    uploadedFiles.set(field, field.multiple ? files : files[0]);
    clearResult(form);
  }
  const requests = buildRequests(form, submitter);
  clearResult(form);
  if (!requests.length) {
    showResult(form, "error", "Select at least one item.");
    return false;
  }
  const fillCount = (text) => text.replaceAll("{count}", requests.length);
  if (question && !(await askForConfirmation(fillCount(question), submitter))) return false;

  const progress = each ? showResult(form, "pending", `0 of ${requests.length} sent.`) : null;
  const outcomes = await sendAll(requests, (count) => {
    if (progress) progress.firstChild.textContent = `${count} of ${requests.length} sent.`;
  });
  const [{ state, body, messages: allMessages }] = outcomes;
  const messages = state === "error" ? showFieldProblems(form, allMessages) : allMessages;
  if (each) showItemResults(form, requests, outcomes);
  else if (state === "error" && body?.choices) showChoices(form, body);
  else if (messages.length === 1) showResult(form, state, messages[0]);
  else if (messages.length) showResult(form, state, `The request has ${messages.length} problems:`, messages);

  if (outcomes.every((outcome) => outcome.state === "success")) {
    if (redirect) {
      const bulkSummary = getOption(form, submitter, "bulk-summary");
      if (bulkSummary) saveBulkResult(form, bulkSummary, body);
      location.assign(fillFromResponse(redirect, body));
      return true;
    }
    if (form.closest("dialog")) {
      form.closest("dialog").close();
      form.reset();
    }
    if (revealed) reveal(document.getElementById(revealed), body);
    announce(fillCount(success ?? "Done."));
  }
  if (outcomes.some((outcome) => outcome.state !== "error")) {
    refreshPage({ mayReload: !each && !revealed && state === "success" }); // A reload would remove the results.
  }
  return false;
}

document.body.append(status);
const bulkResult = document.getElementById("bulk-result");
if (bulkResult) showBulkResult(bulkResult);

document.addEventListener("submit", async (event) => {
  const { target: form, submitter } = event;
  if (!getOption(form, submitter, "method") || submitter?.getAttribute("formmethod")) return;
  event.preventDefault();
  if (busyForms.has(form)) return;
  if (!submitter?.closest(".choice")) clearResult(form); // A choice has to stay until its fields have been read.
  setBusy(form, submitter, true);
  let isLeaving = false;
  try {
    isLeaving = await submit(form, submitter);
  } catch (error) {
    if (!(error instanceof FieldError)) throw error;
    showResult(form, "error", error.message);
    error.field.setAttribute("aria-invalid", "true");
    error.field.focus();
  } finally {
    // The form stays busy until the next page has loaded. The back button may then restore this page as it was.
    if (isLeaving) addEventListener("pageshow", () => setBusy(form, submitter, false), { once: true });
    else setBusy(form, submitter, false);
  }
});

// Enter in a field would press the form's first button, which is a choice that the user has not made.
document.addEventListener("keydown", (event) => {
  const { key, target } = event;
  if (key !== "Enter" || !target.matches?.("input, select") || !target.form?.querySelector(".choice")) return;
  event.preventDefault();
  target.closest(".choice")?.querySelector("button").click();
});

document.addEventListener("click", ({ target }) => {
  target.closest?.("[data-dialog-close]")?.closest("dialog")?.close();
  const opener = target.closest?.("[data-dialog]");
  const dialog = opener && document.getElementById(opener.getAttribute("data-dialog"));
  if (!dialog) return;
  for (const form of dialog.querySelectorAll("form")) clearResult(form);
  dialog.showModal();
});
