// Builds and updates elements. A string only ever becomes a text node or an attribute's value, never markup.

/**
 * Returns an HTML element. `selector` is its name followed by classes, as in `p.quiet`.
 * @param {string} selector
 * @param {Attributes | Child} [first] the attributes, or the first child
 * @param {Child[]} children
 */
export function h(selector, first, ...children) {
  const [name = "", ...classes] = selector.split(".").filter(Boolean);
  const element = document.createElement(name);
  if (classes.length > 0) element.className = classes.join(" ");

  return isAttributes(first) ? fill(element, first, children) : fill(element, {}, [first, children]);
}

/**
 * Returns an SVG element.
 * @param {string} name
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function svg(name, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", name), attributes, children);
}

/**
 * Returns an element of `index.html`.
 * @param {string} id
 */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no element #${id}`);
  return element;
}

/**
 * Gives `target` new content, and keeps the nodes that have a counterpart in it. Focus, scroll positions, typed text
 * and open `details` therefore survive. Counterparts have the same name, `id` and `data-key`.
 * @param {Element} target
 * @param {Child} content
 */
export function patch(target, content) {
  patchChildren(target, h("div", {}, content));
}

/**
 * @param {Element} target
 * @param {Element} source
 */
function patchChildren(target, source) {
  const old = [...target.childNodes];
  const wanted = new Set([...source.childNodes].map(identity));
  let position = 0;

  for (const fresh of [...source.childNodes]) {
    while (old[position] && !wanted.has(identity(old[position]))) old[position++]?.remove();

    const current = old[position];
    if (current && identity(current) === identity(fresh)) {
      patchNode(current, fresh);
      position += 1;
    } else {
      target.insertBefore(fresh, current ?? null);
    }
  }
  for (const leftover of old.slice(position)) leftover.remove();
}

/**
 * @param {Node} current
 * @param {Node} fresh
 */
function patchNode(current, fresh) {
  if (current.isEqualNode(fresh)) return;
  if (!isStyled(current) || !isStyled(fresh)) {
    current.nodeValue = fresh.nodeValue;
    return;
  }

  for (const name of new Set([...current.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (name !== "open" && value !== current.getAttribute(name)) setAttribute(current, name, value);
  }
  patchChildren(current, fresh);
}

/** @param {Node | undefined} node */
function identity(node) {
  return node instanceof Element ? `${node.nodeName} ${node.id} ${node.getAttribute("data-key")}` : "text";
}

/**
 * @template {HTMLElement | SVGElement} E
 * @param {E} element
 * @param {Attributes} attributes those that are `false` or absent are left out
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value != null && value !== false) setAttribute(element, name, String(value));
  }

  append(element, children);
  return element;
}

/**
 * @param {Element} element
 * @param {Child} child
 */
function append(element, child) {
  if (Array.isArray(child)) child.forEach(each => append(element, each));
  else if (child) element.append(child);
}

/**
 * @param {HTMLElement | SVGElement} element
 * @param {string} name
 * @param {string | null} value
 */
function setAttribute(element, name, value) {
  if (value === null) element.removeAttribute(name);
  // The Content Security Policy forbids the attribute `style`, but allows the CSS object model.
  else if (name === "style") element.style.cssText = value;
  else element.setAttribute(name, value);
}

/**
 * @param {Node} node
 * @returns {node is HTMLElement | SVGElement}
 */
function isStyled(node) {
  return node instanceof HTMLElement || node instanceof SVGElement;
}

/**
 * @param {Attributes | Child} value
 * @returns {value is Attributes}
 */
function isAttributes(value) {
  return value != null && Object.getPrototypeOf(value) === Object.prototype;
}
