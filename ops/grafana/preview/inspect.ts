// Reads from the finished page what a viewer sees in each panel.

import type { Inspection } from "./types";

export function inspect(): Inspection[] {
  for (const forScreenReaders of document.querySelectorAll(".sr-only")) forScreenReaders.textContent = "";
  return [...document.querySelectorAll<HTMLElement>("[data-panel]")].map((panel) => {
    const title = panel.dataset.panel ?? "";
    const tiles = [...panel.querySelectorAll<HTMLElement>("[data-tile]")];
    return {
      title,
      text: textOf(panel).slice(title.length).trim(),
      tiles: tiles.map((tile) => ({ text: textOf(tile), color: tile.dataset.tile?.toLowerCase() ?? "" })),
      clipped: [...textNodes(panel)].filter((node) => isClipped(node, panel)).map((node) => node.data.trim()),
    };
  });
}

function textOf(element: HTMLElement): string {
  return element.innerText.replace(/\s+/g, " ").trim();
}

function* textNodes(root: Node): Generator<Text> {
  for (const child of root.childNodes) {
    if (child instanceof Text && child.data.trim()) yield child;
    yield* textNodes(child);
  }
}

/** Whether the text extends beyond its tile, or beyond an element that cuts it off or scrolls. */
function isClipped(node: Text, panel: HTMLElement): boolean {
  const range = document.createRange();
  range.selectNode(node);
  const text = range.getBoundingClientRect();
  if (!text.width) return false;
  // A line is higher than its glyphs.
  const leading = range.getClientRects()[0].height / 6;
  for (let parent = node.parentElement; parent && parent !== panel; parent = parent.parentElement) {
    if (getComputedStyle(parent).overflow === "visible" && !("tile" in parent.dataset)) continue;
    const box = parent.getBoundingClientRect();
    if (text.left < box.left - 1 || text.right > box.right + 1) return true;
    if (text.top < box.top - leading || text.bottom > box.bottom + leading) return true;
  }
  return false;
}
