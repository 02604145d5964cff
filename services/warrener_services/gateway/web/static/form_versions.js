/** Brings the form that starts a run up to date after a new deployment, and keeps what the user has entered. */

import { fetchPage } from "./api.js";

const getVersion = (form) => form?.querySelector("input[type=hidden][name=version]")?.value;
const listFields = (form) => [...form.querySelectorAll(".field :is(input, select, textarea), .kept-files input")];

function isEdited(field) {
  if (field.type === "checkbox") return field.checked !== field.defaultChecked;
  if (field.localName !== "select") return field.value !== field.defaultValue;
  return field.selectedIndex !== Math.max(0, [...field.options].findIndex((option) => option.defaultSelected));
}

/** Copy a field's value to the same field among some others, and return whether that has taken it. */
function copyValue(old, fields) {
  const isSame = (one) => one.name === old.name && (old.type !== "checkbox" || one.value === old.value);
  const field = fields.find(isSame);
  if (!field) return false;
  if (old.type === "file") field.files = old.files;
  else if (old.type === "checkbox") field.checked = old.checked;
  else field.value = old.value;
  field.dispatchEvent(new Event("change", { bubbles: true }));
  return field.value === old.value;
}

/** Give a form the fields of the deployed version if it has another. Return what to tell the user about that. */
export async function updateVersion(form) {
  if (!getVersion(form)) return [];
  const fresh = (await fetchPage()).getElementById(form.getAttribute("id"));
  if ([undefined, getVersion(form)].includes(getVersion(fresh))) return [];
  const edited = listFields(form).filter(isEdited);
  form.replaceChildren(...fresh.childNodes);
  const lost = edited.filter((field) => !copyValue(field, listFields(form)));
  const names = lost.map((field) => field.dataset.label ?? field.name.replace(/^\w+\./, ""));
  const exception = names.length ? `, except for ${names.join(", ")}` : "";
  return [`The form now shows the new version, with your values${exception}. Check it, and start again.`];
}
