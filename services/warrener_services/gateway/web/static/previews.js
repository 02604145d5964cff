/** `<file-preview src="…">` shows the preview from the page of a run's file. */

import { createElement } from "./elements.js";

function createProblem(text) {
  return createElement("p", { class: "card-body muted preview-problem" }, `No preview. ${text}`);
}

class FilePreview extends HTMLElement {
  static observedAttributes = ["src"];

  async attributeChangedCallback(_name, _old, src) {
    let content;
    try {
      const response = await fetch(src, { headers: { Accept: "text/html" } });
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      content = page.querySelectorAll("#preview > *, #files > .table-scroll");
    } catch {
      content = [createProblem("The server did not respond.")];
    }
    if (src === this.getAttribute("src")) this.replaceChildren(createElement("div", { "data-live-ignore": "" }, ...content));
  }
}

function reportBrokenImages() {
  for (const image of document.querySelectorAll(".preview-image img")) {
    image.decode().catch(() => image.parentElement.replaceWith(createProblem("The image is damaged or unavailable.")));
  }
}

customElements.define("file-preview", FilePreview);
document.addEventListener("error", reportBrokenImages, { capture: true });
reportBrokenImages();
