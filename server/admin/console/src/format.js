// Numbers, sizes and times as text.

const SIZE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const DURATION_UNITS = /** @type {const} */ ([
  ["day", 86_400_000, 2],
  ["hour", 3_600_000, 2],
  ["minute", 60_000, 1],
]);

/** @param {number} value */
export function figure(value) {
  return Number(value).toLocaleString("en", { maximumFractionDigits: value < 1 ? 2 : value < 10 ? 1 : 0 });
}

/**
 * Returns an amount with its noun, as in `3 nodes`.
 * @param {number} amount
 * @param {string} one
 */
export function count(amount, one, many = `${one}s`) {
  return `${figure(amount)} ${amount === 1 ? one : many}`;
}

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(SIZE_UNITS.length - 1, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${figure(bytes / 1024 ** power)} ${SIZE_UNITS[power]}`;
}

/** @param {number} share from 0 to 1 */
export function percentage(share) {
  return `${(share * 100).toLocaleString("en", { maximumSignificantDigits: 2 })} %`;
}

/** @param {number | null | undefined} us infinite if it exceeds the 30 s that a node measures */
export function latency(us) {
  if (us == null) return "–";
  if (us === Infinity) return "over 30 s";
  return us < 1e6 ? `${Number((us / 1e3).toPrecision(3))} ms` : `${Number((us / 1e6).toPrecision(3))} s`;
}

/** @param {number} ms */
export function duration(ms) {
  const unit = DURATION_UNITS.find(([, unitMs, least]) => ms >= unitMs * least);
  return unit ? count(Math.floor(ms / unit[1]), unit[0]) : count(Math.floor(Math.max(ms, 0) / 1000), "second");
}

/**
 * Returns a date and time in the viewer's locale and time zone.
 * @param {number} ms since 1970
 */
export function timestamp(ms) {
  return new Date(ms).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "medium" });
}

/**
 * Returns the time of day as `14:05:30`, in the viewer's time zone.
 * @param {number} ms since 1970
 */
export function clock(ms) {
  return new Date(ms).toTimeString().slice(0, 8);
}

/**
 * Capitalizes a node's message and ends it with a full stop.
 * @param {string} message
 */
export function sentence(message) {
  return `${message.charAt(0).toUpperCase()}${message.slice(1)}${/[.!?]$/.test(message) ? "" : "."}`;
}

/**
 * Joins words as in `a, b and c`.
 * @param {string[]} words
 */
export function enumeration(words) {
  return new Intl.ListFormat("en-GB").format(words);
}

/** @param {number[]} values */
export function sum(values) {
  return values.reduce((total, value) => total + value, 0);
}
