// Bucket names and keys, which are arbitrary bytes. URLs and requests carry them as text, or in Base64 if they are not
// UTF-8.

/**
 * Returns the name with these bytes.
 * @param {string} base64
 * @returns {Name}
 */
export function nameFromBase64(base64) {
  const bytes = Uint8Array.from(atob(base64), character => character.charCodeAt(0));
  try {
    return { text: new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes) };
  } catch {
    const shown = [...bytes].map(byte =>
      byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : `\\x${byte.toString(16).padStart(2, "0")}`,
    );
    return { text: shown.join(""), base64 };
  }
}

/**
 * Returns the name in the parameter `field` or `field_base64`, or null.
 * @param {URLSearchParams} params
 * @param {string} field
 * @returns {Name | null}
 */
export function nameFromParams(params, field) {
  const base64 = params.get(`${field}_base64`);
  if (base64) {
    try {
      return nameFromBase64(base64);
    } catch {
      // The node explains what is wrong with the parameter.
      return { text: base64, base64 };
    }
  }

  const text = params.get(field);
  return text ? { text } : null;
}

/**
 * Returns the parameter that carries a name.
 * @param {string} field
 * @param {Name | null} name
 * @returns {Query}
 */
export function nameQuery(field, name) {
  return name?.base64 ? { [`${field}_base64`]: name.base64 } : { [field]: name?.text };
}

/** @param {Name} name */
export function base64Of(name) {
  return (
    name.base64 ?? btoa(Array.from(new TextEncoder().encode(name.text), byte => String.fromCharCode(byte)).join(""))
  );
}
