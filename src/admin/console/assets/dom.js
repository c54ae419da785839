// Builds and updates elements. Strings always become text nodes, never markup.

/** @typedef {Node | string | number | false | null | undefined} Child */
/** @typedef {Record<string, string | number | false | undefined>} Attributes */

/** @param {Child[]} children */
function toNodes(children) {
  return children
    .filter((child) => child || child === 0)
    .map((child) => (child instanceof Node ? child : document.createTextNode(String(child))));
}

/**
 * @param {string} namespace
 * @returns {(tag: string, attributes?: Attributes | string, ...children: Child[]) => Element}
 *   A string in place of the attributes is the class.
 */
function builder(namespace) {
  return (tag, attributes = {}, ...children) => {
    const element = document.createElementNS(namespace, tag);
    for (const [name, value] of Object.entries(typeof attributes === "string" ? { class: attributes } : attributes)) {
      if (value !== false && value !== undefined) element.setAttribute(name, String(value));
    }
    element.append(...toNodes(children));
    return element;
  };
}

export const html = builder("http://www.w3.org/1999/xhtml");
export const svg = builder("http://www.w3.org/2000/svg");

/**
 * The head and the body of a table. A row that is already an element is used as it is.
 * @template T
 * @param {Record<string, (row: T) => Child>} columns
 * @param {(T | Element)[]} rows
 */
export function table(columns, rows) {
  const head = html("tr", {}, ...Object.keys(columns).map((name) => html("th", { scope: "col" }, name)));
  /** @param {T} row */
  const draw = (row) => html("tr", {}, ...Object.values(columns).map((cell) => html("td", {}, cell(row) ?? "–")));
  const body = rows.map((row) => (row instanceof Element ? row : draw(row)));
  return [html("thead", {}, head), html("tbody", {}, ...body)];
}

/**
 * @template {Element} T
 * @param {string} id
 * @param {new () => T} type
 */
export function find(id, type) {
  const element = document.getElementById(id);
  if (!(element instanceof type)) throw new Error(`#${id} is not a ${type.name}`);
  return element;
}

/**
 * Updates the children in place, which preserves focus, selected text and scroll positions.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function patch(parent, ...children) {
  const wanted = toNodes(children);
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
  wanted.forEach((node, index) => {
    const old = parent.childNodes[index];
    if (!old) return parent.append(node);
    if (old.isEqualNode(node)) return;
    if (!(old instanceof Element && node instanceof Element && old.tagName === node.tagName)) {
      return old.replaceWith(node);
    }
    for (const name of old.getAttributeNames()) if (!node.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of node.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    patch(old, ...node.childNodes);
  });
}

/**
 * Handles clicks on the descendants that have an attribute, whose value the handler receives.
 * @param {Element} parent
 * @param {string} attribute
 * @param {(value: string, event: Event) => void} handler
 */
export function onClick(parent, attribute, handler) {
  parent.addEventListener("click", (event) => {
    const { target } = event;
    const value = target instanceof Element && target.closest(`[${attribute}]`)?.getAttribute(attribute);
    if (value) handler(value, event);
  });
}
