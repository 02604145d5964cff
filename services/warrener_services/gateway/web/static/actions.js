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
 *   It is hidden again when the element has gone whose ID is its `data-id-prefix` and the response's `id`.
 * - `data-bulk-summary`: for a command on several runs, how the report of its results begins. The page that
 *   `data-redirect` opens shows the report in `#bulk-result`.
 * - `data-each`: the name of a field. One request is sent for each of its values, such as checked boxes.
 * - `data-required`: the name of some checkboxes, of which one must be checked.
 * - `data-logs-out`: make the other tabs leave their pages afterwards.
 * - `data-idempotent`: add a `key` to the request, so that pressing the button again after a lost reply is safe.
 *
 * The fields form a JSON object. `a.b` names a nested value, `a[]` an item of a list, and `\.` is a literal dot. A
 * field whose name appears in the URL as `{name}` goes there instead. Use `{name:path}` if the route accepts slashes in
 * it. Fields have these attributes:
 *
 * - `data-type`: `number`, `boolean`, `json`, or `list` for one string on each line. The default follows from `type`.
 * - `data-in="query"`: send the field in the query string. A DELETE request sends all of its fields there.
 * - `data-upload-url`: where a file field uploads its file first. Its value is then the name, digest and size.
 * - `data-confirm-existing`: a question to ask if the page has an element whose ID is `data-id-prefix` and the value.
 * - `data-send-empty`: send the field even if it is empty.
 * - `data-problem-key`: how the API's problems with this field begin, such as `params.day`. The default is its name.
 *   They appear next to it, all at once, and so do those that the browser finds.
 * - `data-label`: the name of the item in the results of `data-each`.
 *
 * If the API answers that a request has two readings, each choice becomes a button that submits the form again.
 *
 * `<button data-dialog="ID">` opens a dialog, and `<button data-dialog-close>` closes the one that it is in. A form
 * keeps its input after a failure, and a dialog forgets it when it is closed.
 *
 * Forms are read with `getAttribute`, because a field hides the form's property of the same name, such as `dataset`.
 */

import { sendAll, SESSION_ENDED } from "./api.js";
import { announce } from "./elements.js";
import {
  addKey, buildRequests, FieldError, forgetKey, getOption, listFieldErrors, PLACEHOLDER, quoteSegment,
} from "./form_requests.js";
import {
  askForConfirmation, clearResult, reveal, saveBulkResult, showBulkResult, showChoices, showFieldErrors,
  showFieldProblems, showItemResults, showResult,
} from "./form_results.js";
import { uploadFiles } from "./form_uploads.js";
import { updateVersion } from "./form_versions.js";

const busyForms = new WeakSet();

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

function findQuestionAboutExisting(form) {
  const field = form.querySelector("[data-confirm-existing]");
  const exists = field && document.getElementById(field.dataset.idPrefix + quoteSegment(field.value));
  return exists ? field.dataset.confirmExisting.replace("{value}", () => field.value) : null;
}

/** Show what is wrong before a request is sent. A string concerns the whole form. */
function showErrors(form, errors) {
  clearResult(form);
  showFieldErrors(form, errors.filter((error) => error instanceof FieldError));
  for (const message of errors.filter((error) => typeof error === "string")) showResult(form, "error", message);
}

/** Submit a form and show the result. Return whether the browser is now opening another page. */
async function submit(form, submitter) {
  // A live update can change the form while the user reads the question, so read everything beforehand.
  const [question, success, redirect, each, revealed] = ["confirm", "success", "redirect", "each", "reveal"].map(
    (name) => getOption(form, submitter, name),
  );
  const isIdempotent = form.hasAttribute("data-idempotent");
  let errors = listFieldErrors(form, submitter);
  if (!errors.length) errors = await uploadFiles(form);
  if (errors.length) {
    showErrors(form, errors);
    return false;
  }
  const requests = buildRequests(form, submitter).map((request) => (isIdempotent ? addKey(form, request) : request));
  clearResult(form);
  const required = form.getAttribute("data-required");
  if (!requests.length || (required && !new FormData(form).has(required))) {
    showResult(form, "error", "Select at least one item.");
    return false;
  }
  const fillCount = (text) => text.replaceAll("{count}", requests.length);
  const asked = question ? fillCount(question) : findQuestionAboutExisting(form);
  if (asked && !(await askForConfirmation(asked, submitter))) return false;

  const progress = each ? showResult(form, "pending", `0 of ${requests.length} sent.`) : null;
  const outcomes = await sendAll(requests, isIdempotent, (count) => {
    if (progress) progress.firstChild.textContent = `${count} of ${requests.length} sent.`;
  });
  const [{ state, body, messages: allMessages }] = outcomes;
  const changes = state === "error" && body ? await updateVersion(form) : [];
  const messages = state === "error" ? showFieldProblems(form, allMessages) : allMessages;
  const isLoggedOut = form.hasAttribute("data-logs-out") && allMessages.includes(SESSION_ENDED);
  if (changes.length) showResult(form, state, changes[0], messages);
  else if (each) showItemResults(form, requests, outcomes);
  else if (state === "error" && body?.choices) showChoices(form, body);
  else if (messages.length === 1) showResult(form, state, messages[0]);
  else if (messages.length) showResult(form, state, `The request has ${messages.length} problems:`, messages);

  if (isLoggedOut || outcomes.every((outcome) => outcome.state === "success")) {
    forgetKey(form);
    if (form.hasAttribute("data-logs-out")) document.dispatchEvent(new Event("warrener:logout"));
    if (redirect) {
      const bulkSummary = getOption(form, submitter, "bulk-summary");
      if (bulkSummary) saveBulkResult(form, bulkSummary, body);
      location.assign(fillFromResponse(redirect, body));
      return true;
    }
    form.closest("dialog")?.close();
    if (revealed) reveal(document.getElementById(revealed), body);
    announce(fillCount(success ?? "Done."));
  }
  if (outcomes.some((outcome) => outcome.state !== "error")) {
    refreshPage({ mayReload: !each && !revealed && state === "success" }); // A reload would remove the results.
  }
  return false;
}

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
    showResult(form, "error", `The page has failed (${error.message}). Reload it, and check whether the action took effect.`);
    throw error;
  } finally {
    // The form stays busy until the next page has loaded. The back button may then restore this page as it was.
    if (isLeaving) addEventListener("pageshow", () => setBusy(form, submitter, false), { once: true });
    else setBusy(form, submitter, false);
  }
});

// The browser would show only the first invalid field, and only for a moment. `submit` shows all of them.
document.addEventListener(
  "click",
  ({ target }) => {
    const button = target.closest?.("button, [type=submit]");
    if (button?.form) button.form.noValidate = Boolean(getOption(button.form, button, "method"));
  },
  { capture: true },
);

document.addEventListener(
  "close",
  ({ target: dialog }) => {
    for (const form of dialog.open ? [] : dialog.querySelectorAll("form[data-method]")) {
      form.reset();
      clearResult(form);
    }
  },
  { capture: true },
);

// A dialog stays open until its request has an answer, so that the user sees it.
document.addEventListener(
  "cancel",
  (event) => {
    if (event.target.matches("dialog:has(form[aria-busy])")) event.preventDefault();
  },
  { capture: true },
);

// Enter in a field would press the form's first button, which is a choice that the user has not made.
document.addEventListener("keydown", (event) => {
  const { key, target } = event;
  if (key !== "Enter" || !target.matches?.("input, select") || !target.form?.querySelector(".choice")) return;
  event.preventDefault();
  target.closest(".choice")?.querySelector("button").click();
});

document.addEventListener("click", ({ target }) => {
  target.closest?.("[data-dialog-close]")?.closest("dialog:not(:has(form[aria-busy]))")?.close();
  const opener = target.closest?.("[data-dialog]");
  const dialog = opener && document.getElementById(opener.getAttribute("data-dialog"));
  if (!dialog) return;
  for (const form of dialog.querySelectorAll("form")) clearResult(form);
  dialog.showModal();
});
