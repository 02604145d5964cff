/**
 * Formats `<time datetime data-format>` elements in the viewer's time zone, and keeps them current.
 *
 * The formats are `relative` ("5 min ago"), `absolute` ("Mar 4, 14:02:07 CET") and `elapsed` ("3 min 5 s").
 */

import { getPreference, setPreference } from "./preferences.js";

const DAY_S = 86_400;
const UNITS = [
  [DAY_S, "d", 3600, "h"],
  [3600, "h", 60, "min"],
  [60, "min", 1, "s"],
];

let formats;

function createFormats() {
  const timeZone = getPreference("zone", "local") === "utc" ? "UTC" : undefined;
  const create = (options) => new Intl.DateTimeFormat("en-US", { timeZone, hourCycle: "h23", ...options });
  const day = { month: "short", day: "numeric" };
  const clock = { hour: "2-digit", minute: "2-digit", second: "2-digit", timeZoneName: "short" };
  return {
    day: create({ ...day, year: "numeric" }),
    thisYear: create({ ...day, ...clock }),
    full: create({ ...day, ...clock, year: "numeric" }),
  };
}

/** Format a duration as the server does, but in whole seconds. */
function formatDuration(seconds) {
  const whole = Math.max(0, Math.floor(seconds));
  const unit = UNITS.find(([large]) => whole >= large);
  if (!unit) return `${whole} s`;
  const [large, largeName, small, smallName] = unit;
  const rest = Math.floor((whole % large) / small);
  return `${Math.floor(whole / large)} ${largeName}${rest ? ` ${rest} ${smallName}` : ""}`;
}

function formatRelative(date, ageS) {
  const distanceS = Math.abs(ageS);
  if (distanceS < 5) return "just now";
  if (distanceS > 30 * DAY_S) return formats.day.format(date);
  const [size, name] = UNITS.find(([large]) => distanceS >= large) ?? [1, "s"];
  const distance = `${Math.floor(distanceS / size)} ${name}`;
  return ageS > 0 ? `${distance} ago` : `in ${distance}`;
}

/** Format a `Date` in one of the formats above. */
export function formatTime(date, format) {
  const now = new Date();
  const ageS = (now - date) / 1000;
  if (format === "elapsed") return formatDuration(ageS);
  if (format === "relative") return formatRelative(date, ageS);
  return (date.getFullYear() === now.getFullYear() ? formats.thisYear : formats.full).format(date);
}

function updateTimes() {
  const selection = getSelection();
  for (const element of document.querySelectorAll("time[data-format]")) {
    // Changing selected text would drop the selection.
    if (!selection.isCollapsed && selection.containsNode(element, true)) continue;
    const text = formatTime(new Date(element.dateTime), element.dataset.format);
    if (element.textContent !== text) element.textContent = text;
  }
}

function applyZone() {
  formats = createFormats();
  const zone = formats.full.resolvedOptions().timeZone.split("/").pop().replaceAll("_", " ");
  const isUtc = getPreference("zone", "local") === "utc";
  document.querySelector("#time-zone span")?.replaceChildren(isUtc ? "UTC" : `Local time (${zone})`);
  updateTimes();
}

document.getElementById("time-zone")?.addEventListener("click", () => {
  setPreference("zone", getPreference("zone", "local") === "utc" ? "local" : "utc");
  applyZone();
});

document.addEventListener("pointerover", ({ target }) => {
  if (target.matches?.("time[data-format]")) target.title = formats.full.format(new Date(target.dateTime));
});

document.addEventListener("warrener:updated", updateTimes);
document.addEventListener("visibilitychange", updateTimes);
setInterval(() => document.hidden || updateTimes(), 1000);
applyZone();
