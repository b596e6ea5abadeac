/* Brings a page up to date with a newer copy of it. Only what the server has changed since its last
   copy is touched, so focus, scroll positions, open details and the work of other scripts survive.

   A poll does not repeat a secret, a message or an audited read. Such an element has an ID and the
   attribute data-keep. It changes only if the newer copy has the element without that attribute. */
"use strict";
window.restantePatch = (() => {
  /* Each element of the page, as the server last sent it. */
  const sources = new WeakMap();

  /* Remember an element and its descendants, before any script changes them. */
  const track = (element, source = element.cloneNode(true)) => {
    sources.set(element, source);
    for (const [index, child] of [...element.children].entries()) track(child, source.children[index]);
  };

  /* Return what identifies a node among its siblings. Nodes with the same key are paired in order. */
  const getKey = (node) => {
    if (!(node instanceof Element)) return node.nodeName;
    // A field that was once edited ignores changes to its attributes, so it is replaced instead.
    if (node.matches("input, textarea, select")) return node.outerHTML;
    // A focused button must not turn into another action.
    if (node.matches("button")) return `button ${node.name || node.textContent}`;
    const link = node.matches("tr, li") && node.querySelector("a")?.getAttribute("href");
    return `${node.nodeName} ${node.getAttribute("id") || node.dataset.row || link || node.classList[0]}`;
  };

  const create = (incoming) => {
    const node = document.importNode(incoming, true);
    if (node instanceof Element) track(node, incoming);
    return node;
  };

  /* Pair each incoming child with a current one, if there is one, and list the remaining children. */
  const pairChildren = (element, incoming) => {
    const candidates = new Map();
    for (const child of element.childNodes) {
      const source = child instanceof Element ? sources.get(child) : child;
      if (!source) continue; // A script added it.
      const key = getKey(source);
      if (!candidates.has(key)) candidates.set(key, []);
      candidates.get(key).push(child);
    }
    const pairs = [...incoming.childNodes].map((child) => [candidates.get(getKey(child))?.shift(), child]);
    return { pairs, remaining: [...candidates.values()].flat() };
  };

  /* Put the children in order. An element stays in place if it can, because moving resets its state. */
  const arrange = (parent, children) => {
    let next = parent.firstChild;
    for (const child of children) {
      const isAhead =
        child instanceof Element &&
        child.isConnected &&
        next?.compareDocumentPosition(child) & Node.DOCUMENT_POSITION_FOLLOWING;
      if (child === next || isAhead) next = child.nextSibling;
      else parent.insertBefore(child, next);
    }
  };

  const patchAttributes = (element, source, incoming) => {
    for (const { name } of source.attributes) if (!incoming.hasAttribute(name)) element.removeAttribute(name);
    for (const { name, value } of incoming.attributes) {
      if (source.getAttribute(name) !== value) element.setAttribute(name, value);
    }
  };

  /* Update a node, except for the elements in `held`. Return whether it is now up to date. */
  const patch = (node, incoming, held) => {
    if (!(node instanceof Element)) {
      if (node.data !== incoming.data) node.data = incoming.data;
      return true;
    }
    if (incoming.hasAttribute("data-keep")) return true;
    const source = sources.get(node);
    if (held.includes(node)) return source.isEqualNode(incoming);
    sources.set(node, incoming);
    // A script may have rewritten an innermost element's text, such as a time.
    const isInnermost = !incoming.childElementCount && ![...node.children].some((child) => sources.has(child));
    if (isInnermost && source.isEqualNode(incoming)) return true;

    patchAttributes(node, source, incoming);
    const { pairs, remaining } = pairChildren(node, incoming);
    let isCurrent = true;
    for (const child of remaining.filter((each) => !each.hasAttribute?.("data-keep"))) {
      if (held.some((element) => child.contains(element))) isCurrent = false;
      else child.remove();
    }
    for (const [child, newer] of pairs) if (child && !patch(child, newer, held)) isCurrent = false;
    arrange(
      node,
      pairs.map(([child, newer]) => child ?? create(newer)),
    );
    return isCurrent;
  };

  return { track, patch, getSource: (element) => sources.get(element) };
})();
