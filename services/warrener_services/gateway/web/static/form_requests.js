/** Turns the fields of a form into requests. `actions.js` describes the attributes. */

export const PLACEHOLDER = /\{([^{}]+)\}/g;

/** @typedef {{method: string, url: string, body: string | undefined, label: string}} ApiRequest */

/** JSON text that is sent unchanged. `JSON.parse` would round integers above 2^53. */
class RawJson {
  constructor(text) {
    this.text = text;
  }
}

/** The value of a field cannot be used. */
export class FieldError extends Error {
  constructor(field, problem) {
    super(problem);
    this.field = field;
  }
}

/** The name, digest and size of the files of each file field, once they are uploaded. */
export const uploadedFiles = new WeakMap();
/** The latest request of each form that has `data-idempotent`, with its key. */
const latestRequests = new WeakMap();

function getFieldType(field) {
  if (field.dataset.type) return field.dataset.type;
  if (isSwitch(field)) return "boolean";
  return field.type === "range" ? "number" : field.type;
}

/** Return whether a field is a checkbox that stands for true or false, as opposed to one that selects a value. */
function isSwitch(field) {
  return field.type === "checkbox" && !field.hasAttribute("value");
}

/** Return the values that a form submits, each as `{field, text}`. */
function listEntries(form, submitter) {
  const entries = [];
  for (const field of form.elements) {
    if (!field.name || field.matches(":disabled, fieldset, output")) continue;
    if (field.matches("button, [type=submit]") && field !== submitter) continue;
    if (field.closest(".choice") && !field.closest(".choice").contains(submitter)) continue;
    let texts = [field.value];
    if (isSwitch(field)) texts = [String(field.checked)];
    else if (field.type === "checkbox" || field.type === "radio") texts = field.checked ? texts : [];
    else if (field.type === "select-multiple") texts = [...field.selectedOptions].map((option) => option.value);
    for (const text of texts) {
      if (text !== "" || field.hasAttribute("data-send-empty")) entries.push({ field, text });
    }
  }
  return entries;
}

/** Convert text to a JSON number without rounding it. People also write `007`, `+1`, `.5` and `5.`. */
function parseNumber(field, text) {
  const match = /^(?:\+|(-))?(?=\.?\d)0*(\d*)(?:\.(\d*))?(e[-+]?\d+)?$/i.exec(text.trim());
  if (!match) throw new FieldError(field, "Enter a number.");
  const [, sign = "", whole, fraction, exponent = ""] = match;
  return new RawJson(`${sign}${whole || "0"}${fraction ? `.${fraction}` : ""}${exponent}`);
}

function parseValue({ field, text }) {
  switch (getFieldType(field)) {
    case "number":
      return parseNumber(field, text);
    case "file":
      return uploadedFiles.get(field);
    case "boolean":
      return text === "true";
    case "list":
      return text.split("\n").map((line) => line.trim()).filter(Boolean);
    case "datetime-local":
      return new Date(text).toISOString();
    case "json":
      try {
        JSON.parse(text);
      } catch (error) {
        throw new FieldError(field, `Enter valid JSON (${error.message}).`);
      }
      return new RawJson(text);
    default:
      return text;
  }
}

/** Store a value in nested maps under a field's name. Unlike objects, maps have no special keys. */
function setNested(root, name, value) {
  const keys = name.replace(/\[\]$/, "").split(/(?<!\\)\./).map((key) => key.replaceAll("\\.", "."));
  const last = keys.pop();
  let parent = root;
  for (const key of keys) {
    if (!parent.has(key)) parent.set(key, new Map());
    parent = parent.get(key);
  }
  parent.set(last, name.endsWith("[]") ? [...(parent.get(last) ?? []), value] : value);
}

function formatJson(value) {
  if (value instanceof RawJson) return value.text;
  if (Array.isArray(value)) return `[${value.map(formatJson).join(",")}]`;
  if (value instanceof Map) {
    return `{${[...value].map(([key, item]) => `${JSON.stringify(key)}:${formatJson(item)}`).join(",")}}`;
  }
  return JSON.stringify(value);
}

/** Encode text as one segment of a path, by the same rule as `quote_segment` in `warrener/api/links.py`. */
export function quoteSegment(text) {
  const encoded = encodeURIComponent(text);
  const isSegment = !["", ".", ".."].includes(text) && !text.includes("/");
  return isSegment ? encoded : encodeURIComponent(encoded.replaceAll(".", "%2E") || "%00");
}

/** @returns {ApiRequest} */
function buildRequest(method, action, entries, label = "") {
  const inPath = new Set();
  const path = action.replace(PLACEHOLDER, (_, placeholder) => {
    const [name, type] = placeholder.split(":");
    const text = entries.find(({ field }) => field.name === name)?.text ?? "";
    inPath.add(name);
    // A proxy may decode slashes and then resolve dot segments, which would send the request to another route.
    const isSafePath = type === "path" && !text.split("/").some((part) => part === "." || part === "..");
    return isSafePath ? encodeURIComponent(text) : quoteSegment(text);
  });
  const url = new URL(path, location.href);
  const body = new Map();
  for (const entry of entries.filter(({ field }) => !inPath.has(field.name))) {
    const { name, dataset } = entry.field;
    const value = parseValue(entry);
    if (method === "DELETE" || dataset.in === "query") {
      for (const item of [value].flat()) {
        url.searchParams.append(name.replace(/\[\]$/, ""), item instanceof RawJson ? item.text : item);
      }
    } else {
      setNested(body, name, value);
    }
  }
  return { method, url: url.href, body: method === "DELETE" ? undefined : formatJson(body), label };
}

/** Return a `data-` attribute of the submit button, or else of the form. */
export function getOption(form, submitter, name) {
  return submitter?.getAttribute(`data-${name}`) ?? form.getAttribute(`data-${name}`);
}

/** @returns {ApiRequest[]} */
export function buildRequests(form, submitter) {
  const method = getOption(form, submitter, "method").toUpperCase();
  const action = submitter?.getAttribute("formaction") ?? form.getAttribute("action");
  const each = getOption(form, submitter, "each");
  const entries = listEntries(form, submitter);
  if (!each) return [buildRequest(method, action, entries)];
  const shared = entries.filter(({ field }) => field.name !== each);
  return entries
    .filter(({ field }) => field.name === each)
    .map((item) => buildRequest(method, action, [item, ...shared], item.field.dataset.label ?? item.text));
}

/** Return a `FieldError` for each field that the browser rejects, or whose text is not a value of its type. */
export function listFieldErrors(form, submitter) {
  const invalid = [...form.elements].filter((field) => field.willValidate && !field.validity.valid);
  const errors = invalid.map((field) => new FieldError(field, field.validationMessage));
  for (const entry of listEntries(form, submitter).filter(({ field }) => !invalid.includes(field))) {
    try {
      parseValue(entry);
    } catch (error) {
      if (!(error instanceof FieldError)) throw error;
      errors.push(error);
    }
  }
  return errors;
}

/** Add an idempotency key to a request. It stays the same until the request changes, or `forgetKey` is called. */
export function addKey(form, request) {
  const text = `${request.url} ${request.body}`;
  if (latestRequests.get(form)?.text !== text) {
    const key = crypto.getRandomValues(new BigUint64Array(2)).join("-"); // `randomUUID` needs HTTPS.
    latestRequests.set(form, { text, key: `web-${key}` });
  }
  const others = request.body === "{}" ? "}" : `,${request.body.slice(1)}`;
  return { ...request, body: `{"key":"${latestRequests.get(form).key}"${others}` };
}

/** Make the next request of a form a new one, even if it has the same values. */
export function forgetKey(form) {
  latestRequests.delete(form);
}
