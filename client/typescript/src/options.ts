/** Refuses misspelt options, which no compiler catches in plain JavaScript. */

export const CALL_OPTIONS = ["timeoutMs", "signal"];
export const CONTEXT_OPTIONS = ["context", ...CALL_OPTIONS];
export const CONTENT_OPTIONS = ["contentType", "metadata", "indexes", "ttlSeconds"];
export const WRITE_OPTIONS = [...CONTENT_OPTIONS, ...CALL_OPTIONS];
export const QUORUMS = ["r", "pr", "w", "dw", "pw"];

/** Throws a `TypeError` that names the first option that is not `known`. */
export function checkOptions(options: unknown, known: readonly string[]): void {
  if (typeof options !== "object" || options === null) {
    throw new TypeError(`the options must be an object with any of ${known.join(", ")}`);
  }

  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) throw new TypeError(`unknown option "${unknown}": expected any of ${known.join(", ")}`);
}
