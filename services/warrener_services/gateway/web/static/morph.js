/**
 * Changes a part of the document to match new HTML, while keeping what the user is doing in it.
 *
 * The browser keeps the focus, the selection, typed text, checked boxes and scroll offsets for as long as a node stays
 * where it is. So existing nodes are updated instead of replaced, and the other nodes move around those that are in use.
 *
 * - `id` tells which element is which. Elements without one are matched by their content.
 * - `data-live-ignore` marks an element that belongs to a script. It is neither changed nor removed.
 * - `data-live-keep="a b"` lists attributes that belong to a script, as `data-client-*`, `style` and `tabindex` do.
 * - The text of `<time data-format>` belongs to `times.js` for as long as the time and the format stay the same.
 *
 * Attributes are read with `getAttribute`, because a field named `id` hides its form's property of that name.
 */

const SCRIPT_ATTRIBUTES = new Set(["style", "tabindex", "aria-busy", "aria-invalid"]);
const SCROLL_ANCHOR_COUNT = 5;

/**
 * @typedef {object} MorphOptions
 * @property {(parent: Element, target: Element) => boolean} [holdChildren] Whether to add, remove and move no child.
 * @property {(element: Element) => boolean} [retain] Whether to keep an element that the target does not have.
 */

const isElement = (node) => node.nodeType === Node.ELEMENT_NODE;
const isIgnored = (node) => isElement(node) && node.hasAttribute("data-live-ignore");

/**
 * Make a node equal to `target`, which is a node of the same kind and is taken apart in the process.
 *
 * @param {Node} node
 * @param {Node} target
 * @param {MorphOptions} options
 */
export function morph(node, target, options = {}) {
  if (!isElement(node)) {
    updateText(node, target.data);
    return;
  }
  if (isIgnored(node) || node.isEqualNode(target)) return;
  const isSameTime =
    node.matches("time[data-format]") &&
    ["datetime", "data-format"].every((name) => node.getAttribute(name) === target.getAttribute(name));
  updateAttributes(node, target, isSameTime);
  if (!isSameTime) morphChildren(node, target, options);
}

/** Replace only the part of a text that differs, so that a selection of the rest survives. */
function updateText(node, text) {
  const old = node.data;
  if (old === text) return;
  const shorter = Math.min(old.length, text.length);
  let start = 0;
  while (start < shorter && old[start] === text[start]) start++;
  let end = 0;
  while (end < shorter - start && old.at(-1 - end) === text.at(-1 - end)) end++;
  node.replaceData(start, old.length - start - end, text.slice(start, text.length - end));
}

function updateAttributes(element, target, isSameTime) {
  const listed = target.getAttribute("data-live-keep")?.split(" ") ?? [];
  const belongsToUser = (name) =>
    listed.includes(name) ||
    (name === "open" && element.matches("details, dialog")) ||
    (name === "title" && isSameTime) ||
    (name === "aria-disabled" && element.closest("form[aria-busy]"));
  for (const name of element.getAttributeNames()) {
    const belongsToScript = SCRIPT_ATTRIBUTES.has(name) || name.startsWith("data-client-");
    if (!target.hasAttribute(name) && !belongsToScript && !belongsToUser(name)) element.removeAttribute(name);
  }
  // A browser ignores the attributes `value` and `checked` once the user has changed the field.
  for (const attribute of target.attributes) {
    if (element.getAttribute(attribute.name) !== attribute.value && !belongsToUser(attribute.name)) {
      element.setAttributeNodeNS(attribute.cloneNode());
    }
  }
}

/** Return what two nodes must have in common to be matched. Input must never end up in another field or form. */
function getIdentity(node) {
  if (!isElement(node)) return node.nodeName;
  const id = node.getAttribute("id");
  if (id) return `${node.nodeName}#${id}`;
  const value = node.matches("[type=checkbox], [type=radio], option") ? node.getAttribute("value") : "";
  return [node.nodeName, node.getAttribute("name"), node.getAttribute("action"), value, isIgnored(node)].join(" ");
}

/** The signs that two nodes of the same identity correspond, strongest first. `undefined` matches nothing. */
const SIMILARITIES = [
  (node) => (isElement(node) ? node.getAttribute("id") ?? node.querySelector("[id]")?.getAttribute("id") : undefined),
  (node) => node.textContent,
  (node) => (isElement(node) ? node.getAttribute("class") : undefined),
  () => "",
];

/** Return a map from target nodes to the existing nodes that will represent them. */
function matchNodes(nodes, targets) {
  const matches = new Map();
  const unmatched = new Set(nodes);
  for (const getSimilarity of SIMILARITIES) {
    const candidates = new Map();
    for (const node of unmatched) {
      const similarity = getSimilarity(node);
      if (similarity === undefined) continue;
      const key = `${getIdentity(node)}\n${similarity}`;
      if (!candidates.has(key)) candidates.set(key, []);
      candidates.get(key).push(node);
    }
    for (const target of candidates.size ? targets : []) {
      const node = !matches.has(target) && candidates.get(`${getIdentity(target)}\n${getSimilarity(target)}`)?.shift();
      if (node) {
        matches.set(target, node);
        unmatched.delete(node);
      }
    }
  }
  return matches;
}

/** Return whether moving a node would take something away from the user. */
function isInUse(node) {
  const selection = getSelection();
  if (!selection.isCollapsed && selection.getRangeAt(0).intersectsNode(node)) return true;
  return isElement(node) && (node.contains(document.activeElement) || node.matches("dialog[open], :has(dialog[open])"));
}

/**
 * Make the children of an element equal to those of `target`.
 *
 * @param {Element} parent
 * @param {Element} target
 * @param {MorphOptions} options
 */
export function morphChildren(parent, target, options = {}) {
  const isHeld = options.holdChildren?.(parent, target);
  const targets = [...target.childNodes];
  const matches = matchNodes(parent.childNodes, targets);
  for (const [child, node] of matches) morph(node, child, options);
  if (isHeld) return;

  const matched = new Set(matches.values());
  for (const node of [...parent.childNodes]) {
    if (!matched.has(node) && !isIgnored(node) && !(isElement(node) && options.retain?.(node))) node.remove();
  }

  // The nodes that the cursor skips are either moved when their turn comes, or are not part of the target.
  let cursor = parent.firstChild;
  for (const node of targets.map((child) => matches.get(child) ?? child)) {
    const isSkipped = () => !matched.has(cursor) || (isElement(node) && !isElement(cursor) && !isInUse(cursor));
    while (cursor && cursor !== node && isSkipped()) cursor = cursor.nextSibling;
    const isAhead = () => matched.has(node) && cursor?.compareDocumentPosition(node) & Node.DOCUMENT_POSITION_FOLLOWING;
    if (node === cursor || (isAhead() && isInUse(node))) cursor = node.nextSibling;
    else parent.insertBefore(node, cursor);
  }
}

/** Add the first elements below `parent` that begin between two heights of the viewport to `anchors`. */
function findScrollAnchors(parent, top, bottom, anchors = []) {
  for (const element of parent.children) {
    const box = element.getBoundingClientRect();
    if (!box.height || box.bottom <= top || box.top >= bottom) continue;
    if (["fixed", "sticky"].includes(getComputedStyle(element).position)) continue;
    if (box.top >= top) anchors.push({ element, top: box.top });
    else findScrollAnchors(element, top, bottom, anchors);
    if (anchors.length >= SCROLL_ANCHOR_COUNT) break;
  }
  return anchors;
}

/**
 * Call `update`, and then scroll so that what was visible is where it was, even if the content above it has changed.
 * Focus and selection are restored too, for the rare update that has to move a node that is in use.
 *
 * @param {Element[]} scrollers The elements whose scroll position matters, inner ones first.
 * @param {() => void} update
 */
export function preserveView(scrollers, update) {
  const views = scrollers
    .filter((scroller) => scroller.scrollTop > 0)
    .map((scroller) => {
      const top = scroller === document.scrollingElement ? 0 : scroller.getBoundingClientRect().top;
      return { scroller, top, anchors: findScrollAnchors(scroller, top, top + scroller.clientHeight) };
    });
  const focused = document.activeElement;
  const selection = getSelection();
  const { anchorNode, anchorOffset, focusNode, focusOffset, isCollapsed } = selection;
  const selectedText = isCollapsed ? "" : String(selection);

  update();

  if (focused?.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true });
  if (selectedText && String(selection) !== selectedText && anchorNode.isConnected && focusNode.isConnected) {
    const clamp = (node, offset) => Math.min(offset, node.length ?? node.childNodes.length);
    selection.setBaseAndExtent(anchorNode, clamp(anchorNode, anchorOffset), focusNode, clamp(focusNode, focusOffset));
  }
  for (const { scroller, top, anchors } of views) {
    const scrollerShift = scroller === document.scrollingElement ? 0 : scroller.getBoundingClientRect().top - top;
    const shifts = anchors
      .filter(({ element }) => element.isConnected)
      .map((anchor) => anchor.element.getBoundingClientRect().top - anchor.top - scrollerShift)
      .sort((a, b) => a - b);
    // The median ignores a row that has moved to another place in its list.
    const shift = shifts[Math.floor(shifts.length / 2)] ?? 0;
    if (Math.abs(shift) >= 1) scroller.scrollBy({ top: shift, behavior: "instant" });
  }
}
