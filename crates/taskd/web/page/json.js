// Formats JSON text without changing its values. Parsing it would round large numbers and reorder keys.

const DEPTH_MAX = 20; // levels that are indented

/** Returns the position after the string that begins at `start`.
 * @type {(json: string, start: number) => number} */
function stringEnd(json, start) {
  let at = start + 1;
  while (json[at] !== '"') at += json[at] === "\\" ? 2 : 1;
  return at + 1;
}

/** Replaces the escapes of letters with the letters, and escapes characters that would reorder the text.
 * @type {(literal: string) => string} */
const readable = (literal) => JSON.stringify(JSON.parse(literal))
  .replace(/\p{Bidi_Control}/gu, (mark) => `\\u${mark.charCodeAt(0).toString(16).padStart(4, "0")}`);

/** Returns the text with one value on each line, or unchanged if it is not JSON.
 * @type {(json: string) => string} */
export function indented(json) {
  try {
    JSON.parse(json);
  } catch {
    return json;
  }
  const tokens = /[{[]\s*[}\]]|[\w.+-]+|\S/g;
  let text = "";
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
  for (let match = tokens.exec(json); match; match = tokens.exec(json)) {
    const [token] = match;
    if (token === '"') {
      tokens.lastIndex = stringEnd(json, match.index);
      text += readable(json.slice(match.index, tokens.lastIndex));
    } else if (token === "{" || token === "[") {
      depth += 1;
      text += token + newline();
    } else if (token === "}" || token === "]") {
      depth -= 1;
      text += newline() + token;
    } else if (token === ",") {
      text += token + newline();
    } else {
      text += token === ":" ? ": " : token.replace(/\s/g, "");
    }
  }
  return text;
}
