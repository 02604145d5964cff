/** Shows the problems, questions and results of a form. */

import { SESSION_ENDED } from "./api.js";
import { announce, createElement } from "./elements.js";

const BULK_RESULT_KEY = "warrener-bulk-result";

const isShown = (form) => form.isConnected && !form.closest("dialog:not([open])");

export function clearResult(form) {
  form.querySelector(".action-result")?.remove();
  for (const problem of form.querySelectorAll(".field-problem")) problem.remove();
  for (const field of form.elements) field.removeAttribute("aria-invalid");
}

/** Show messages next to their fields, inside the fields' labels. Each error has a `field` and a `message`. */
export function showFieldErrors(form, errors) {
  for (const { field, message } of errors) {
    field.setAttribute("aria-invalid", "true");
    field.after(createElement("small", { class: "field-problem", role: "alert", "data-live-ignore": "" }, message));
  }
  form.querySelector("[aria-invalid]")?.focus();
}

/** Show each problem of the API next to the field that it is about, and return the other problems. */
export function showFieldProblems(form, problems) {
  const getKey = (field) => field.dataset.problemKey ?? field.name.replace(/\[\]$/, "");
  const fields = [...form.querySelectorAll(".field :is(input, select, textarea):not([type=hidden])")].filter(getKey);
  const errors = [];
  if (!isShown(form)) return problems;
  const others = problems.filter((problem) => {
    const field = fields.find((one) => problem.startsWith(getKey(one)) && ":.[".includes(problem[getKey(one).length]));
    if (field) errors.push({ field, message: problem.replace(`${getKey(field)}: `, "") });
    return !field;
  });
  showFieldErrors(form, errors);
  return others;
}

function createLoginAdvice() {
  const href = document.querySelector('meta[name="csrf-token"]').dataset.loginUrl;
  const link = createElement("a", { href, target: "_blank" }, "Log in again in a new tab");
  return createElement("p", {}, link, ", and then press the button again. Your input stays here.");
}

export function showResult(form, state, summary, items = []) {
  form.querySelector(".action-result")?.remove();
  const role = state === "error" ? "alert" : "status";
  const result = createElement("div", { class: `action-result is-${state}`, role, "data-live-ignore": "" });
  result.append(createElement("p", {}, summary));
  if ([summary, ...items].some((text) => text.includes(SESSION_ENDED))) result.append(createLoginAdvice());
  if (items.length) result.append(createElement("ul", {}, ...items.map((item) => createElement("li", {}, item))));
  // A live update can remove the form while its request is in progress, and a second Escape closes its dialog.
  if (isShown(form)) (form.querySelector("[data-result]") ?? form).append(result);
  else announce([summary, ...items].join(" "));
  if (state === "error") result.scrollIntoView({ block: "nearest" });
  return result;
}

/** Offer the choices of a request that has two readings. Its buttons replace the form's own until it is sent again. */
export function showChoices(form, { cause, choices }) {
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
export function showItemResults(form, requests, outcomes) {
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
export function saveBulkResult(form, start, results) {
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
export function showBulkResult(container) {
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
export function askForConfirmation(question, submitter) {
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

/** Show a field of a response in an element, until the user leaves the page, or the object's row has gone. */
export function reveal(element, body) {
  const show = (text) => {
    element.querySelector("code").textContent = element.querySelector("[data-copy]").dataset.copy = text;
    element.hidden = !text;
  };
  show(body[element.dataset.value]);
  element.querySelector("[data-copy]").focus();
  addEventListener("pagehide", () => show(""), { once: true }); // The back button could restore the page.
  let wasListed = false;
  document.addEventListener("warrener:updated", () => {
    const isListed = Boolean(document.getElementById(element.dataset.idPrefix + body.id));
    const isRevealed = element.querySelector("code").textContent === body[element.dataset.value];
    if (wasListed && !isListed && isRevealed) show("");
    wasListed ||= isListed;
  });
}
