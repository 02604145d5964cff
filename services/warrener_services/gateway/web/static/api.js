/** Sends requests to the REST API with the session of the page. */

const REQUEST_TIMEOUT_MS = 60_000;
const RENEWAL_TIMEOUT_MS = 10_000;
const MAX_CONCURRENT_REQUESTS = 3; // A browser has six connections to a host, and other tabs need some of them.

export const SESSION_ENDED = "Your session has ended, so this request had no effect.";

/** @typedef {{state: "success" | "pending" | "error", messages: string[], body?: any}} Outcome */

const findCsrfElement = (page) => page.querySelector('meta[name="csrf-token"]');

export function getCsrfToken() {
  return findCsrfElement(document)?.content ?? "";
}

/** Return whether a response says that the page's session has ended, or that another has taken its place. */
export function isSessionRejected(status, body) {
  return status === 401 || (status === 403 && Boolean(body?.problems?.[0]?.includes("X-CSRF-Token")));
}

/** Return the present page as the server renders it now. It is empty after a failure. */
export async function fetchPage() {
  const html = await fetch(location.href, { signal: AbortSignal.timeout(RENEWAL_TIMEOUT_MS) })
    .then((response) => (response.ok ? response.text() : ""))
    .catch(() => "");
  return new DOMParser().parseFromString(html, "text/html");
}

/** Hide what the page shows, apart from the user's own input, while it has no session. */
export function setLoggedOut(isLoggedOut) {
  document.documentElement.classList.toggle("is-logged-out", isLoggedOut);
}

/** Take the CSRF token of the browser's present session, if that is of the page's user. Return whether it is. */
export async function renewSession() {
  const fresh = findCsrfElement(await fetchPage());
  const own = findCsrfElement(document);
  const isSameUser = Boolean(fresh?.content) && fresh.dataset.user === own.dataset.user;
  if (isSameUser) {
    own.content = fresh.content;
    setLoggedOut(false);
  }
  return isSameUser;
}

/**
 * @param {import("./form_requests.js").ApiRequest} request
 * @param {boolean} isRepeatable Whether sending it twice has the effect of sending it once.
 * @returns {Promise<Outcome>}
 */
async function send(request, isRepeatable, mayRenew = true) {
  const { method, url, body } = request;
  const headers = { Accept: "application/json", "Content-Type": "application/json", "X-CSRF-Token": getCsrfToken() };
  let response;
  let text;
  try {
    response = await fetch(url, { method, headers, body, signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS) });
    text = await response.text();
  } catch {
    const advice = isRepeatable
      ? "Check your connection, and try again. That cannot have a second effect."
      : "Check whether the action took effect before you try again.";
    return { state: "error", messages: [`The server did not respond. ${advice}`] };
  }
  const result = await new Response(text).json().catch(() => null);
  if (isSessionRejected(response.status, result)) {
    if (mayRenew && response.status === 403 && (await renewSession())) return send(request, isRepeatable, false);
    setLoggedOut(true);
    return { state: "error", messages: [SESSION_ENDED] };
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
export async function sendAll(requests, isRepeatable, onProgress) {
  const outcomes = [];
  const queue = requests.entries();
  let finished = 0;
  const sendQueued = async () => {
    for (const [index, request] of queue) {
      outcomes[index] = await send(request, isRepeatable);
      onProgress(++finished);
    }
  };
  await Promise.all(Array.from({ length: MAX_CONCURRENT_REQUESTS }, sendQueued));
  return outcomes;
}
