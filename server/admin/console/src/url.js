// The console's URLs. A page and its whole state are in the fragment, as in `#/data?type=default&bucket=carts`, so
// links work behind a proxy with any path prefix.

/**
 * Returns the link to a page.
 * @param {string} page
 * @param {Query} [query]
 */
export function href(page, query = {}) {
  return `#/${page}${queryString(query)}`;
}

/**
 * Returns `?name=value&…` without the empty values, or nothing if all are empty.
 * @param {Query} query
 */
export function queryString(query) {
  const params = new URLSearchParams();
  for (const [name, values] of Object.entries(query)) {
    for (const value of [values].flat()) {
      if (value != null && value !== "") params.append(name, String(value));
    }
  }

  const text = params.toString();
  return text && `?${text}`;
}

/**
 * Splits a fragment into the page and its parameters.
 * @param {string} hash
 */
export function parseHash(hash) {
  const [page = "", ...query] = hash.replace(/^#\/?/, "").split("?");
  return { page, params: new URLSearchParams(query.join("?")) };
}

/**
 * Returns parameters in the form that `href` takes.
 * @param {URLSearchParams} params
 * @returns {Query}
 */
export function queryOf(params) {
  return Object.fromEntries([...params.keys()].map(name => [name, params.getAll(name)]));
}

/**
 * Returns a parameter that is a whole number, or null.
 * @param {URLSearchParams} params
 * @param {string} name
 */
export function wholeNumber(params, name) {
  const text = params.get(name) ?? "";
  return /^\d{1,9}$/.test(text) ? Number(text) : null;
}
