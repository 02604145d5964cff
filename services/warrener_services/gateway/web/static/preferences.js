/** The viewer's preferences, which the browser stores, and the switch for the theme. */

const THEME_LABELS = { system: "System theme", light: "Light theme", dark: "Dark theme" };

/** The preferences that were set on this page. They apply even if the browser blocks storage. */
const current = new Map();

/**
 * Return a preference.
 * @param {string} name
 * @param {string} fallback The value if the viewer has not chosen one.
 * @returns {string}
 */
export function getPreference(name, fallback) {
  try {
    return current.get(name) ?? localStorage.getItem(`warrener.${name}`) ?? fallback;
  } catch {
    return fallback;
  }
}

/**
 * Store a preference.
 * @param {string} name
 * @param {string} value
 */
export function setPreference(name, value) {
  current.set(name, value);
  try {
    localStorage.setItem(`warrener.${name}`, value);
  } catch {
    // The preference then lasts until the next page.
  }
}

function showTheme() {
  const theme = getPreference("theme", "system");
  document.documentElement.dataset.theme = theme;
  document.querySelector("#theme span")?.replaceChildren(THEME_LABELS[theme]);
}

document.getElementById("theme")?.addEventListener("click", () => {
  // The first press must change something, so the theme that the system does not use comes first.
  const isSystemDark = matchMedia("(prefers-color-scheme: dark)").matches;
  const order = isSystemDark ? ["system", "light", "dark"] : ["system", "dark", "light"];
  setPreference("theme", order[(order.indexOf(getPreference("theme", "system")) + 1) % order.length]);
  showTheme();
});
showTheme();
