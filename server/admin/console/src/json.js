// Reads and lays out JSON without changing the digits of its numbers.

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Deeper levels are not indented further, so that the output stays proportional to the input. */
const INDENT_LEVELS_MAX = 16;

/**
 * Parses JSON. An integer that a JavaScript number would round becomes a string of its digits.
 * @param {string} text
 */
export function parseJson(text) {
  const isRounded = (/** @type {string} */ token) => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
  return JSON.parse(text.replace(STRING_OR_NUMBER, token => (isRounded(token) ? `"${token}"` : token)));
}

/**
 * Indents JSON. Other text is returned as it is.
 * @param {string} text
 */
export function indentJson(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }

  let depth = 0;
  const newLine = (/** @type {number} */ step) => `\n${"  ".repeat(Math.min((depth += step), INDENT_LEVELS_MAX))}`;
  const laidOut = (text.match(TOKEN) ?? []).map(token => {
    if (token === "{" || token === "[") return token + newLine(1);
    if (token === "}" || token === "]") return newLine(-1) + token;
    if (token === ",") return token + newLine(0);
    return token === ":" ? ": " : token;
  });
  return laidOut.join("");
}
