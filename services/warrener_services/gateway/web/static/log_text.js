/**
 * Splits the output of a task into lines, and interprets its terminal control sequences.
 *
 * The output is untrusted. The result is plain text, with ranges that have class names from a fixed set.
 */

const MAX_STYLES_PER_LINE = 200;

// The same sequences and characters as in `warrener.formats.control_characters`, and a sequence that is not complete yet.
const CONTROL = new RegExp(
  [
    /(?:\x1b\[|\x9b)([0-?]*)[ -/]*([@-~]|$)/,
    /\x1b[\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\)?/,
    /\x1b[ -/]*[0-~]/,
    /[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff]/,
  ]
    .map((pattern) => pattern.source)
    .join("|"),
  "g",
);
const MISSING_TEXT = /^\[[\d,]+ (?:bytes|characters) are missing here\]$/;
const COLOURS = ["black", "red", "green", "yellow", "blue", "magenta", "cyan", "white"];
const SIMPLE_CODES = new Map([
  [1, { bold: "bold" }],
  [2, { dim: "dim" }],
  [3, { italic: "italic" }],
  [4, { underline: "underline" }],
  [22, { bold: "", dim: "" }],
  [23, { italic: "" }],
  [24, { underline: "" }],
  [39, { colour: "" }],
  [49, { background: "" }],
]);

/**
 * @typedef {object} Line
 * @property {number} number The position in the log, from 1.
 * @property {string} stream `stdout` or `stderr`.
 * @property {string} text The text without control sequences.
 * @property {{start: number, className: string}[]} styles Each applies up to the start of the next one.
 * @property {boolean} isNotice Whether the line says that text is missing.
 */

/** Return the nearest basic colour. Only those have shades that are legible in both themes. */
function getNearestColour(channels) {
  const [low, high] = [Math.min(...channels), Math.max(...channels)];
  if (!(high - low > high / 5)) return "white";
  return COLOURS[channels.reduce((index, value, bit) => index | ((value > (low + high) / 2) << bit), 0)];
}

/** Remove the arguments of a 256-colour or RGB code from `codes`, and return its colour. */
function takeExtendedColour(codes) {
  if (codes.shift() === 2) return getNearestColour(codes.splice(0, 3));
  const index = codes.shift();
  if (index < 16) return COLOURS[index % 8];
  return index < 232 ? getNearestColour([36, 6, 1].map((step) => Math.floor((index - 16) / step) % 6)) : "white";
}

/** Return the style after a "select graphic rendition" sequence (ECMA-48, 8.3.117). */
function applyCodes(previous, parameters) {
  let style = { ...previous };
  const codes = parameters.slice(0, 100).replaceAll("::", ":").split(/[;:]/).map(Number);
  while (codes.length) {
    const code = codes.shift();
    const group = Math.floor(code / 10);
    const getColour = () => (code === 38 || code === 48 ? takeExtendedColour(codes) : COLOURS[code % 10]) ?? "white";
    if (code === 0) style = {};
    else if (SIMPLE_CODES.has(code)) Object.assign(style, SIMPLE_CODES.get(code));
    else if (group === 3 || group === 9) style.colour = getColour();
    else if (group === 4 || group === 10) style.background = `on-${getColour()}`;
  }
  return style;
}

/** Interpret one line that begins in a given style. Return its text, its styles, and the style at its end. */
export function parseLine(raw, initialStyle = {}) {
  let style = initialStyle;
  let text = "";
  let styles = [];
  let isOverwriting = false;
  let position = 0;

  function appendUpTo(end) {
    if (end === position) return;
    if (isOverwriting) [text, styles, isOverwriting] = ["", [], false];
    const names = styles.length < MAX_STYLES_PER_LINE ? Object.values(style).filter(Boolean) : [];
    const className = names.map((name) => `ansi-${name}`).join(" ");
    if (className !== (styles.at(-1)?.className ?? "")) styles.push({ start: text.length, className });
    text += raw.slice(position, end);
  }

  for (const match of raw.matchAll(CONTROL)) {
    const [sequence, parameters, command] = match;
    appendUpTo(match.index);
    position = match.index + sequence.length;
    if (command === "m") style = applyCodes(style, parameters);
    else if (sequence === "\r" || (command === "G" && Number(parameters) <= 1)) isOverwriting = true;
    else if (sequence === "\b") {
      text = text.slice(0, -1);
      if (styles.at(-1)?.start >= text.length) styles.pop();
    }
  }
  appendUpTo(raw.length);
  return { text, styles, style };
}

/** The lines of a log. Each stream continues its own unfinished line, so the other one cannot split it. */
export class LogText {
  /** @type {Line[]} */
  lines = [];
  hasMissingText = false;
  #streams = new Map();

  /**
   * Add the chunks of a page from the REST API.
   *
   * @param {{stream: string, text: string, missing: number}[]} chunks
   */
  append(chunks) {
    for (const { stream, text, missing } of chunks) {
      if (!this.#streams.has(stream)) this.#streams.set(stream, { line: null, raw: "", style: {} });
      const current = this.#streams.get(stream);
      const notice = missing ? `${current.line ? "\n" : ""}[${missing} characters are missing here]\n` : "";
      const parts = (notice + text).split("\n");
      for (const [index, part] of parts.entries()) {
        const isComplete = index < parts.length - 1;
        if (!isComplete && !part) break;
        if (!current.line) this.lines.push((current.line = { number: this.lines.length + 1, stream }));
        current.raw += part;
        if (isComplete) Object.assign(current, { style: this.#parse(current), line: null, raw: "" });
      }
    }
    for (const current of this.#streams.values()) {
      if (current.line) this.#parse(current);
    }
  }

  /** Return the lines that further chunks can still change. */
  listUnfinishedLines() {
    return [...this.#streams.values()].map(({ line }) => line).filter(Boolean);
  }

  #parse({ line, raw, style: initialStyle }) {
    const { text, styles, style } = parseLine(raw, initialStyle);
    Object.assign(line, { text, styles, isNotice: MISSING_TEXT.test(text) });
    this.hasMissingText ||= line.isNotice;
    return style;
  }
}
