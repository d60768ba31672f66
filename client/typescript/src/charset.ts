/**
 * Decodes text in a named charset, to the same characters as Python's codecs.
 *
 * `TextDecoder` alone would not: it ignores UTF-16's byte order, and takes several names for a related charset.
 * An update would then store the wrong text.
 */

import { toBuffer } from "./bytes.js";

/** Charsets in which `TextDecoder` is exact. Its tables for the East Asian ones are vendors' variants. */
const EXACT = /^(utf-8|iso-8859-\d+|koi8-[ru]|macintosh)$/;

/** Returns the text. Throws if the bytes are invalid in the charset, or if the charset is not supported. */
export function decodeCharset(bytes: Uint8Array, charset: string): string {
  const decoder = new TextDecoder(charset, { fatal: true, ignoreBOM: true });

  if (decoder.encoding.startsWith("utf-16")) {
    if (/[lb]e$/i.test(charset)) return decoder.decode(bytes);

    const isBigEndian = bytes[0] === 0xfe && bytes[1] === 0xff;
    return new TextDecoder(isBigEndian ? "utf-16be" : "utf-16le", { fatal: true }).decode(bytes);
  }
  if (EXACT.test(decoder.encoding)) return decoder.decode(bytes);
  if (decoder.encoding === "windows-1252" && !charset.includes("1252")) return decodeLatin1(bytes, charset);

  const codePage = /^windows-(\d+)$/.exec(decoder.encoding)?.[1];
  if (codePage === undefined) throw new RangeError(`the charset ${charset} is not supported`);

  // `TextDecoder` takes ISO 8859-9 and 8859-11 for code pages, which differ from them in this range.
  if (!charset.includes(codePage) && bytes.some((byte) => byte >= 0x80 && byte <= 0x9f)) {
    throw new TypeError(`control characters are not supported in ${charset}`);
  }
  return withoutUnassigned(decoder.decode(bytes));
}

/** Decodes ASCII or Latin-1, which `TextDecoder` takes for windows-1252. */
function decodeLatin1(bytes: Uint8Array, charset: string): string {
  const latin1 = toBuffer(bytes).toString("latin1");
  if (/ascii|ansi/i.test(charset) && /[\x80-\xff]/.test(latin1)) throw new TypeError("a byte is not ASCII");
  return latin1;
}

/** Refuses the control and private-use characters that stand for a code page's unassigned bytes. */
function withoutUnassigned(text: string): string {
  if (/[\x80-\x9f\ue000-\uf8ff]/.test(text)) throw new TypeError("a byte is not assigned in the charset");
  return text;
}
