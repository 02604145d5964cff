/** Creates elements, and announces short messages. */

const STATUS_DURATION_MS = 6_000;

const status = createElement("div", { id: "action-status", role: "status" });
let statusTimer;

/** Create an element with attributes and children. A string becomes a text node. */
export function createElement(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** Show a message for a few seconds, and announce it to screen readers. */
export function announce(message) {
  status.textContent = message;
  clearTimeout(statusTimer);
  statusTimer = setTimeout(() => status.replaceChildren(), STATUS_DURATION_MS);
}

document.body.append(status);
