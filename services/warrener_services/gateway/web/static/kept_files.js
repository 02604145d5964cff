/** Shows which files of an earlier run are replaced by those that the user chooses. They follow the field's label. */

import { createElement } from "./elements.js";
import { getStoredName } from "./form_uploads.js";

document.addEventListener("change", ({ target: field }) => {
  const kept = field.matches?.("[data-upload-url]") && field.closest("label").nextElementSibling;
  if (!kept || !kept.matches(".kept-files")) return;
  const chosen = [...field.files].map(getStoredName);
  const boxes = [...kept.querySelectorAll("input")];
  for (const box of boxes) {
    const isReplaced = chosen.some((name) => !field.multiple || name === box.value);
    const label = box.closest("label");
    if (isReplaced || label.classList.contains("is-replaced")) box.checked = !isReplaced;
    label.classList.toggle("is-replaced", isReplaced);
  }
  const added = field.multiple ? chosen.filter((name) => boxes.every((box) => name !== box.value)) : [];
  kept.querySelector(".added-files")?.remove();
  if (added.length) {
    const text = `Added beside these, because none has the same name: ${added.join(", ")}`;
    kept.prepend(createElement("strong", { class: "added-files", role: "status" }, text));
  }
});
