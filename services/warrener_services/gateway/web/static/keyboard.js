/**
 * Keyboard shortcuts. The dialog `#shortcuts` in `base.html` lists them, and has the switch that turns them off.
 *
 * Pages take part through their markup: `data-row-link` marks the main link of a row, and `data-search` the field
 * that `/` focuses.
 */

import { getPreference, setPreference } from "./preferences.js";

const SEQUENCE_TIMEOUT_MS = 1500;

const dialog = document.getElementById("shortcuts");
const enabledSwitch = document.getElementById("shortcuts-enabled");
let goPressedAt = -Infinity;

function moveToRow(step) {
  const links = [...document.querySelectorAll("[data-row-link]")];
  const row = document.activeElement.closest("tr, li");
  const index = links.findIndex((link) => link.closest("tr, li") === row);
  links[index < 0 ? 0 : index + step]?.focus();
}

function moveToTab(step) {
  const tabs = [...(document.querySelector(".tabs")?.querySelectorAll("a") ?? [])];
  tabs[tabs.findIndex((tab) => tab.hasAttribute("aria-current")) + step]?.click();
}

const SHORTCUTS = new Map([
  ["?", () => dialog.showModal()],
  ["/", () => document.querySelector("[data-search], main input[type=search]")?.focus()],
  ["j", () => moveToRow(1)],
  ["k", () => moveToRow(-1)],
  ["x", () => document.activeElement.closest("tr")?.querySelector("input[type=checkbox]")?.click()],
  ["u", () => [...document.querySelectorAll(".breadcrumbs a")].pop()?.click()],
  ["[", () => moveToTab(-1)],
  ["]", () => moveToTab(1)],
]);

function isTyping(element) {
  return element.matches("input:not([type=checkbox], [type=radio]), textarea, select");
}

document.addEventListener("keydown", (event) => {
  // Many keyboard layouts need AltGr for brackets, which Windows reports as Ctrl and Alt.
  const hasModifier = (event.ctrlKey || event.metaKey || event.altKey) && !event.getModifierState("AltGraph");
  if (!enabledSwitch.checked || hasModifier || event.defaultPrevented || document.querySelector("dialog[open]")) return;
  if (isTyping(document.activeElement)) {
    if (event.key === "Escape") document.activeElement.blur();
    return;
  }
  const followsGo = event.timeStamp - goPressedAt < SEQUENCE_TIMEOUT_MS;
  goPressedAt = event.key === "g" ? event.timeStamp : -Infinity;
  if (followsGo) {
    document.querySelector(`[data-go-key="${CSS.escape(event.key)}"]`)?.click();
  } else if (SHORTCUTS.has(event.key)) {
    event.preventDefault();
    SHORTCUTS.get(event.key)();
  }
});

enabledSwitch.checked = getPreference("shortcuts", "on") === "on";
enabledSwitch.addEventListener("change", () => setPreference("shortcuts", enabledSwitch.checked ? "on" : "off"));
