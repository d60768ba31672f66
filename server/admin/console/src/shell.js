// Command lines for a POSIX shell. A stored name is always one word, is never taken for a flag, and is shown exactly as
// it is copied.

import { base64Of } from "./names.js";

/** @typedef {{ placeholder: string }} Placeholder A word that the user replaces. */
/** @typedef {string | Placeholder} Word */
/** @typedef {Record<string, Word | Word[] | boolean | null | undefined>} Flags */
/** @typedef {Word[]} CommandLine Its strings are already quoted. */

/** Characters that are invisible, reorder text, or act on a terminal. */
const UNPRINTABLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;

/**
 * Returns a command line.
 * @param {string} command trusted words, such as `rondel kv get`
 * @param {Word[]} [operands]
 * @param {Flags} [flags] by name, without dashes
 * @returns {CommandLine}
 */
export function commandLine(command, operands = [], flags = {}) {
  const needsSeparator = operands.some(word => typeof word === "string" && word.startsWith("-"));
  return [
    command,
    ...Object.entries(flags).flatMap(([name, value]) => [value].flat().flatMap(each => flagWords(name, each))),
    ...(needsSeparator ? ["--"] : []),
    ...operands.map(word => (typeof word === "string" ? quote(word) : word)),
  ];
}

/**
 * Returns a command line that names a bucket and perhaps a key. A name that can't be typed is given in Base64.
 * @param {string} command
 * @param {{ type: string, bucket: Name, key?: Name }} address
 * @param {Word[]} [operands] those after the key
 * @param {Flags} [flags]
 */
export function dataCommandLine(command, { type, bucket, key }, operands = [], flags = {}) {
  const names = key ? [bucket, key] : [bucket];
  const words = names.map(name => (isTypable(name) ? name.text : base64Of(name)));
  return commandLine(command, [...words, ...operands], {
    type: type !== "default" && type,
    "bucket-base64": !isTypable(bucket),
    "key-base64": key && !isTypable(key),
    ...flags,
  });
}

/** @param {string} name */
export function placeholder(name) {
  return { placeholder: name };
}

/** @param {Name} name */
export function isTypable(name) {
  return !name.base64 && !UNPRINTABLE.test(name.text);
}

/**
 * Quotes text as one word. No shell can pass a NUL, so the text must have none.
 * @param {string} text
 */
export function quote(text) {
  if (/^[\w./:@%+,-][\w./:@%+,=-]*$/.test(text)) return text;

  const escaped = [...text].map(character => {
    if (character === "'") return "'\\''";
    // Command substitution would strip a newline.
    if (character === "\n" || !UNPRINTABLE.test(character)) return character;
    const octal = Array.from(new TextEncoder().encode(character), byte => `\\${byte.toString(8).padStart(3, "0")}`);
    return `'"$(printf '${octal.join("")}')"'`;
  });
  return `'${escaped.join("")}'`;
}

/**
 * @param {string} name
 * @param {Word | boolean | null | undefined} value
 * @returns {Word[]}
 */
function flagWords(name, value) {
  if (value == null || value === false) return [];
  if (value === true) return [`--${name}`];
  if (typeof value !== "string") return [`--${name}`, value];
  return value.startsWith("-") ? [`--${name}=${quote(value)}`] : [`--${name}`, quote(value)];
}
