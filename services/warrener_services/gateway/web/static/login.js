/** The login page: exchanges a one-time code for a session, and then opens the requested page. */

const form = document.getElementById("login");
const progress = document.getElementById("login-progress");
const error = document.getElementById("login-error");
const isLoggedIn = form.hasAttribute("data-logged-in");

// `warrener ui` opens a new tab. A tab that is waiting here, perhaps with a link from an email, then continues too.
const otherTabs = new BroadcastChannel(`warrener-login ${form.action}`);

function openNextPage() {
  location.replace(form.dataset.next);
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

async function logIn(code) {
  progress.textContent = "Logging in…";
  let response;
  try {
    const headers = { "Content-Type": "application/json" };
    response = await fetch(form.action, { method: "POST", headers, body: JSON.stringify({ code }) });
  } catch {
    form.elements.code.value = code;
    showForm("The server did not respond. It may have stopped.");
    return;
  }
  if (response.ok) otherTabs.postMessage("logged-in");
  if (response.ok || isLoggedIn) {
    openNextPage();
    return;
  }
  if (response.status !== 403) form.elements.code.value = code; // The code may still be valid.
  const result = await response.json().catch(() => null);
  showForm(result?.problems?.[0] ?? `The login failed with status ${response.status}.`);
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
  else showForm("This is not a login link. A login link ends with #code= and its code.");
});
otherTabs.addEventListener("message", openNextPage);
addEventListener("hashchange", start);
start();
