/** The behaviour of the components in `components.html`: clickable rows, selection, filters and copy buttons. */

import { announce, createElement } from "./elements.js";

// Rows

document.addEventListener("click", (event) => {
  const link = event.target.closest("tr, .rows > li")?.querySelector("[data-row-link]");
  const isOnControl = event.target.closest("a, button, input, label, summary, dialog");
  if (!link || isOnControl || !getSelection().isCollapsed) return;
  if (event.ctrlKey || event.metaKey) open(link.href, "_blank", "noopener");
  else link.click();
});

// Selection

let lastClickedBox = null;

function listBoxes(form) {
  return [...form.elements].filter((field) => field.hasAttribute("data-select-row"));
}

function showSelection() {
  for (const toggle of document.querySelectorAll("[data-select-all]")) {
    const boxes = listBoxes(toggle.form);
    const count = boxes.filter((box) => box.checked).length;
    toggle.checked = count > 0 && count === boxes.length;
    toggle.indeterminate = count > 0 && count < boxes.length;
    toggle.form.querySelector("[data-selection-count]")?.replaceChildren(count.toLocaleString("en-US"));
    if (toggle.form.matches(".selection-bar")) toggle.form.hidden = count === 0;
  }
}

document.addEventListener("click", ({ target, shiftKey }) => {
  if (target.matches("[data-select-all]")) {
    for (const box of listBoxes(target.form)) box.checked = target.checked;
  } else if (target.matches("[data-select-row]")) {
    const boxes = listBoxes(target.form);
    if (shiftKey && boxes.includes(lastClickedBox)) {
      const ends = [boxes.indexOf(lastClickedBox), boxes.indexOf(target)];
      for (const box of boxes.slice(Math.min(...ends), Math.max(...ends) + 1)) box.checked = target.checked;
    }
    lastClickedBox = target;
  } else if (target.closest("[data-select-none]")) {
    for (const box of listBoxes(target.closest("form"))) box.checked = false;
  } else {
    return;
  }
  showSelection();
});

document.addEventListener("warrener:updated", showSelection);
addEventListener("pageshow", showSelection); // The back button may restore the whole page.

// Filters

document.addEventListener("change", ({ target }) => {
  if (target.matches(".filters :is(select, [type=checkbox])")) target.form.requestSubmit();
});

// Leave empty filters out of the address.
document.addEventListener("formdata", ({ target, formData }) => {
  if (!target.matches(".filters")) return;
  const entries = [...formData];
  for (const [name] of entries) formData.delete(name);
  for (const [name, value] of entries) if (value !== "") formData.append(name, value);
});

// Copying

async function copyText(text, button) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  // The clipboard API is missing on pages that are served over plain HTTP from another host.
  const field = createElement("textarea", { class: "visually-hidden" }, text);
  button.after(field);
  field.select();
  const isCopied = document.execCommand("copy");
  field.remove();
  button.focus();
  if (!isCopied) throw new Error("the browser refused");
}

document.addEventListener("click", ({ target }) => {
  const button = target.closest("[data-copy]");
  if (!button) return;
  copyText(button.dataset.copy, button).then(
    () => announce("Copied."),
    () => announce("The browser does not allow copying. Select the text instead."),
  );
});
