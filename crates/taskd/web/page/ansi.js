// Converts terminal output to styled text. Colors and text attributes (SGR) are kept, and all other escape sequences are dropped.

/** @typedef {{ bold?: boolean, faint?: boolean, italic?: boolean, underline?: boolean, inverse?: boolean, fg?: Color, bg?: Color }} Attributes */
/** @typedef {string | null} Color */
/** @typedef {{ classes: string, css: string }} Style */
/** @typedef {{ text: string, style: Style | null }} Piece */

const PENDING_MAX = 4_096; // characters of an unfinished sequence that wait for the next chunk

/* eslint-disable no-control-regex -- These patterns exist to match control characters. */
// A control sequence, a control string such as a window title, any other escape sequence, or a control character. A control string
// also ends at a line break, so that a missing terminator does not hide the rest of the output.
const CONTROL = /\x1b(?:\[([0-?]*)([ -/]*[@-~])|[\]PX^_][^\x07\x1b\n]*|[ -/]*[0-~])|[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]/g;
const UNFINISHED = /\x1b(?:\[[0-?]*[ -/]*|[\]PX^_][^\x07\x1b\n]*|[ -/]*)$/;
/* eslint-enable no-control-regex */

// The 16 standard colors. The style sheet adjusts the lightness of every color to the theme.
const PALETTE = [
  "#000", "#d22", "#2a4", "#c90", "#36e", "#b3c", "#1aa", "#bbb",
  "#777", "#f44", "#3d5", "#ec0", "#59f", "#e5e", "#2dd", "#fff",
];

// The properties that each SGR code without arguments sets.
/** @type {Record<number, Attributes>} */
const CODES = {
  1: { bold: true },
  2: { faint: true },
  3: { italic: true },
  4: { underline: true },
  7: { inverse: true },
  22: { bold: false, faint: false },
  23: { italic: false },
  24: { underline: false },
  27: { inverse: false },
  39: { fg: null },
  49: { bg: null },
};
for (let index = 0; index < 8; index++) {
  Object.assign(CODES, { [30 + index]: { fg: PALETTE[index] }, [90 + index]: { fg: PALETTE[8 + index] } });
  Object.assign(CODES, { [40 + index]: { bg: PALETTE[index] }, [100 + index]: { bg: PALETTE[8 + index] } });
}

/** @type {(parts: number[]) => Color} */
const rgb = (parts) => (parts.length === 3 && parts.every((part) => part <= 255) ? `rgb(${parts.join(" ")})` : null);

/** Returns a color of the 256-color palette: the standard colors, a 6 × 6 × 6 cube, and 24 grays.
 * @type {(index: number) => Color} */
function indexed(index) {
  if (index < 16) return PALETTE[index];
  if (index >= 232) return rgb(Array(3).fill(8 + 10 * (index - 232)));
  return rgb([36, 6, 1].map((unit) => Math.floor((index - 16) / unit) % 6).map((level) => level && 55 + 40 * level));
}

/** Returns the attributes after an SGR sequence. The arguments of a code follow it after semicolons or after colons.
 * @type {(before: Attributes, parameters: string) => Attributes} */
function select(before, parameters) {
  let attributes = { ...before };
  const queue = parameters.split(";");
  while (queue.length > 0) {
    const [code, ...inline] = /** @type {string} */ (queue.shift()).split(":").map(Number);
    if (code === 0) attributes = {};
    else if (code === 4 && inline[0] === 0) attributes.underline = false;
    else if (code === 38 || code === 48 || code === 58) {
      const [mode, ...values] = inline.length > 0 ? inline : queue.splice(0, Number(queue[0]) === 2 ? 4 : 2).map(Number);
      const color = mode === 5 ? indexed(values[0]) : mode === 2 ? rgb(values.slice(-3)) : null;
      if (code !== 58) attributes[code === 38 ? "fg" : "bg"] = color; // 58 is the color of underlines
    } else Object.assign(attributes, CODES[code]);
  }
  return attributes;
}

/** Returns the classes and CSS declarations for the attributes, or null for plain text. Neither contains text from the output.
 * @type {(attributes: Attributes) => Style | null} */
function styleOf({ bold, faint, italic, underline, inverse, ...colors }) {
  const [fg, bg] = inverse ? [colors.bg, colors.fg ?? PALETTE[8]] : [colors.fg, colors.bg];
  const names = Object.entries({ bold, faint, italic, underline, fg, bg }).filter(([, value]) => value).map(([name]) => `ansi-${name}`);
  return names.length > 0 ? { classes: names.join(" "), css: `${fg ? `--fg:${fg};` : ""}${bg ? `--bg:${bg};` : ""}` } : null;
}

/** Decodes a stream whose chunks can end anywhere, even within a sequence. */
export class Decoder {
  #pending = "";
  /** @type {Attributes} */
  #attributes = {};
  /** @type {Style | null} */
  #style = null;

  /** Returns the next chunk as a list of `{ text, style }`.
   * @type {(chunk: string) => Piece[]} */
  decode(chunk) {
    let input = this.#pending + chunk;
    this.#pending = UNFINISHED.exec(input.slice(-PENDING_MAX))?.[0] ?? "";
    input = input.slice(0, input.length - this.#pending.length);
    /** @type {Piece[]} */
    const pieces = [];
    /** @param {string} text */
    const add = (text) => text && pieces.push({ text, style: this.#style });
    let from = 0;
    for (const { 0: sequence, 1: parameters, 2: command, index } of input.matchAll(CONTROL)) {
      add(input.slice(from, index));
      from = index + sequence.length;
      if (command !== "m" || !/^[\d;:]{0,256}$/.test(parameters)) continue;
      this.#attributes = select(this.#attributes, parameters);
      this.#style = styleOf(this.#attributes);
    }
    add(input.slice(from));
    return pieces;
  }
}

/** Returns text without escape sequences.
 * @type {(text: string) => string} */
export const plain = (text) => text.replace(CONTROL, "");
