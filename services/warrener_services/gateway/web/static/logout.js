/** Takes every tab to the login page when the user logs out in one of them, so that none goes on showing data. */

const loginUrl = document.querySelector('meta[name="csrf-token"]').dataset.loginUrl;
const otherTabs = new BroadcastChannel(`warrener-logout ${loginUrl}`);

document.addEventListener("warrener:logout", () => otherTabs.postMessage("logged-out"));
otherTabs.addEventListener("message", () => {
  document.body.replaceChildren(); // The login page may be slow to arrive.
  location.replace(loginUrl);
});
