/** Keeps tabs from showing data after the user has logged out in one of them, or the session has ended. */

import { renewSession, setLoggedOut } from "./api.js";

const CHECK_INTERVAL_MS = 60_000;

const loginUrl = document.querySelector('meta[name="csrf-token"]').dataset.loginUrl;
const otherTabs = new BroadcastChannel(`warrener-logout ${loginUrl}`);

document.addEventListener("warrener:logout", () => otherTabs.postMessage("logged-out"));
otherTabs.addEventListener("message", () => {
  document.body.replaceChildren(); // The login page may be slow to arrive.
  location.replace(loginUrl);
});

/** Ask for this script, which needs a session and does not prolong it. */
async function checkSession() {
  if (document.hidden) return;
  const response = await fetch(import.meta.url, { method: "HEAD", cache: "no-store" }).catch(() => null);
  if (response?.status === 401) setLoggedOut(true);
  else if (response?.ok && document.querySelector(".is-logged-out")) await renewSession();
}

// `live.js` notices it on the other pages.
if (!document.querySelector("[data-live]")) {
  document.addEventListener("visibilitychange", checkSession);
  setInterval(checkSession, CHECK_INTERVAL_MS);
}
