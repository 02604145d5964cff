/** The login page: exchanges a one-time code or an API token for a session, and then opens the requested page. */

const form = document.getElementById("login");
const progress = document.getElementById("login-progress");
const error = document.getElementById("login-error");
const isLoggedIn = form.hasAttribute("data-logged-in");

// `warrener ui` opens a new tab. A tab that is waiting here, perhaps with a link from an email, then continues too.
const otherTabs = new BroadcastChannel(`warrener-login ${form.action}`);

function openNextPage() {
  location.replace(form.dataset.next);
  // If that is a download, this page stays.
  progress.textContent = "You are logged in.";
  form.hidden = true;
  document.getElementById("login-done").hidden = false;
}

/** Show the instructions and the form, below the reason why the login has failed if there is one. */
function showForm(problem = "") {
  progress.textContent = "";
  error.querySelector("p").textContent = problem;
  error.hidden = !problem;
  form.hidden = false;
}

/** Return the code in a login link, or `null` if the text contains none. */
function findCode(text) {
  return /#code=([0-9a-f]+)/.exec(text)?.[1] ?? null;
}

/** Send JSON and return the response. If none arrives, say so and return `null`. */
async function post(url, body, headers = {}) {
  progress.textContent = "Logging in…";
  try {
    const allHeaders = { "Content-Type": "application/json", ...headers };
    return await fetch(url, { method: "POST", headers: allHeaders, body: JSON.stringify(body) });
  } catch {
    showForm("The server did not respond. It may have stopped.");
    return null;
  }
}

async function showFailure(response) {
  const result = await response.json().catch(() => null);
  showForm(result?.problems?.[0] ?? `The login failed with status ${response.status}.`);
}

/** Get a code as `warrener ui` does, for people who have only a browser. The page does not keep the token. */
async function logInWithToken(token) {
  form.elements.code.value = "";
  const response = await post(form.dataset.codesUrl, {}, { Authorization: `Bearer ${token}` });
  if (response === null) return;
  if (response.ok) await logIn(findCode((await response.json()).url));
  else if (response.status === 401) showForm("This token is invalid or has expired. Ask an administrator for a new one.");
  else await showFailure(response);
}

async function logIn(code) {
  const response = await post(form.action, { code });
  if (response === null) {
    form.elements.code.value = code;
    return;
  }
  if (response.ok) otherTabs.postMessage("logged-in");
  if (response.ok || isLoggedIn) {
    openNextPage();
    return;
  }
  if (response.status !== 403) form.elements.code.value = code; // The code may still be valid.
  await showFailure(response);
}

function start() {
  const code = findCode(location.hash);
  history.replaceState(null, "", location.pathname + location.search); // Keep the code out of the history.
  if (code) logIn(code);
  else if (isLoggedIn) openNextPage();
  else showForm();
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  const text = form.elements.code.value.trim();
  const code = findCode(text) ?? text;
  if (/^[0-9a-f]{1,200}$/.test(code)) logIn(code);
  else if (/^wrn_\w+$/.test(text)) logInWithToken(text);
  else showForm("This is neither a token, which starts with wrn_, nor a login link, which ends with #code= and its code.");
});
otherTabs.addEventListener("message", openNextPage);
addEventListener("hashchange", start);
start();
