/** Uploads the files of a form, with its progress and a button that stops it. */

import { renewSession, SESSION_ENDED } from "./api.js";
import { createElement } from "./elements.js";
import { FieldError, uploadedFiles } from "./form_requests.js";
import { showResult } from "./form_results.js";
import { hashFile, UNREADABLE, uploadFile } from "./uploads.js";

const STALL_TIMEOUT_MS = 5_000;
const DOUBLE_CLICK_MS = 1_000;

/** The digest of each chosen file that has been read. */
const digests = new WeakMap();
const askBeforeLeaving = (event) => event.preventDefault();

/** Shows what an upload is doing, and says so when it has made no progress for a while. */
class Progress {
  #text;
  #latest = "";
  #bytes = -1;
  #timer;

  constructor(form, controller) {
    const result = showResult(form, "pending", "Preparing the upload.");
    const stop = createElement("button", { type: "button", class: "button small" }, "Stop");
    stop.addEventListener("click", () => controller.abort());
    stop.disabled = true; // It may appear under the pointer, between the clicks of a double click.
    setTimeout(() => (stop.disabled = false), DOUBLE_CLICK_MS);
    result.classList.add("is-upload");
    result.append(stop);
    this.#text = result.firstChild;
  }

  /** Return a function that takes how many bytes of a file are done. */
  track(verb, file) {
    this.#bytes = -1;
    const report = (bytes) => {
      if (bytes === this.#bytes) return;
      this.#bytes = bytes;
      this.#latest = `${verb} ${file.name}: ${Math.floor((100 * bytes) / (file.size || 1))} %`;
      this.#text.textContent = this.#latest;
      this.end();
      this.#timer = setTimeout(() => this.#showStall(), STALL_TIMEOUT_MS);
    };
    report(0);
    return report;
  }

  end() {
    clearTimeout(this.#timer);
  }

  #showStall() {
    this.#text.textContent = `${this.#latest}. This has stalled. Check your connection; it continues by itself.`;
  }
}

/** Return the name that a file has in the run. */
export function getStoredName(file) {
  return file.name.normalize().slice(-200).replace(/^[^\p{L}\p{Nd}]|[^\p{L}\p{M}\p{Nd} .+()-]/gu, "_");
}

/** Upload and describe a file. The server says where to continue, so what it already has is not sent again. */
async function upload(field, file, progress, signal) {
  const digest = digests.get(file) ?? (await hashFile(file, progress.track("Reading", file), signal));
  digests.set(file, digest);
  await file.slice(0, 1).arrayBuffer().catch(() => Promise.reject(new Error(UNREADABLE))); // It fails after an edit.
  const url = new URL(field.dataset.uploadUrl, location.href);
  url.pathname += `/${digest}`;
  await uploadFile(file, digest, url, progress.track("Uploading", file), signal);
  return { name: getStoredName(file), digest, size_bytes: file.size };
}

/**
 * Upload the files that are chosen in a form, into `uploadedFiles`. Its fields are locked meanwhile, so the request
 * has what the user sees.
 *
 * @returns {Promise<(FieldError | string)[]>} What has gone wrong. A string concerns the whole form.
 */
export async function uploadFiles(form) {
  const chosen = [...form.querySelectorAll("[data-upload-url]:enabled")].filter((field) => field.files.length);
  if (!chosen.length) return [];
  const controller = new AbortController();
  const progress = new Progress(form, controller);
  const locked = form.querySelectorAll(":is(input, select, textarea):enabled");
  const errors = [];
  for (const field of locked) field.disabled = true;
  addEventListener("beforeunload", askBeforeLeaving);
  try {
    await renewSession(); // The user may have logged in again in another tab.
    for (const field of chosen) {
      const files = [];
      for (const file of field.files) {
        try {
          files.push(await upload(field, file, progress, controller.signal));
        } catch (error) {
          if (controller.signal.aborted) return ["The upload was stopped, so this request was not sent."];
          if (error.message === SESSION_ENDED || error.isInterruption) return [error.message];
          errors.push(new FieldError(field, `${file.name}: ${error.message}`));
        }
      }
      uploadedFiles.set(field, field.multiple ? files : files[0]);
    }
    return errors;
  } finally {
    progress.end();
    removeEventListener("beforeunload", askBeforeLeaving);
    for (const field of locked) field.disabled = false;
  }
}
