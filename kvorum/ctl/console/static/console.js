// Keeps the element #live current, marks old data, and adds the keyboard's shortcuts. The pages also work without it.
"use strict";

const REFRESH_MS = 1000;
const STALE_MS = 4000;
const IDLE_MS = 10 * 60 * 1000; // after so long without input, the tab is taken to be forgotten
const IDLE_REFRESH_MS = 30000;
const REQUEST_MS_MAX = 20000;
const DOUBLE_CLICK_MS = 2000;
const TAP_MS = 400; // on a touch screen, the click follows the release

const note = document.querySelector("#note");
let shownAt = Date.now();
let shownHtml = document.querySelector("#live")?.innerHTML;
let usedAt = Date.now();
let dueAt = Date.now() + REFRESH_MS;
let requestedAt = 0; // of the request in flight
let submittedAt = 0;
let pressedUntil = 0;
let isLeaving = false; // by a button or link of the draft's own form

function markOld(reason) {
  const text = `${reason} The data below is from ${new Date(shownAt).toLocaleTimeString()}. Retrying…`;
  if (!document.querySelector("#live[data-outage]") && note.textContent !== text) note.textContent = text;
}

// Elements stay where they can, and so keep their focus and scroll positions.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!old.cloneNode().isEqualNode(fresh.cloneNode())) return old.replaceWith(fresh);
  const children = [...fresh.childNodes];
  while (old.childNodes.length > children.length) old.lastChild.remove();
  [...old.childNodes].forEach((child) => patch(child, children.shift()));
  old.append(...children);
}

function replace(live, fresh) {
  shownHtml = fresh.innerHTML;
  const focused = document.activeElement;
  patch(live, fresh);
  if (focused.isConnected) return;
  [...document.querySelectorAll("#live a")].find((link) => link.href === focused.href)?.focus({ preventScroll: true });
}

async function refresh(live) {
  let response, page;
  try {
    response = await fetch(location.href, { signal: AbortSignal.timeout(REQUEST_MS_MAX) });
    page = new DOMParser().parseFromString(await response.text(), "text/html");
  } catch {
    return markOld("The console does not respond. Is kvorumctl ui still running?");
  }
  if (Date.now() < pressedUntil) return; // a click is lost if its target moves or is replaced
  const fresh = page.querySelector("#live");
  if (response.status === 503 && !live.matches("[data-outage]")) {
    return markOld(`${page.querySelector("h2").textContent} (${page.querySelector("#detail").textContent}).`);
  }
  if (!page.querySelector("main")) return markOld("The console has a new address. Open the one that it has printed.");
  if (!fresh || fresh.dataset.status !== live.dataset.status) return location.reload();
  const selection = getSelection();
  const isSelecting = !selection.isCollapsed && live.contains(selection.anchorNode);
  document.body.classList.toggle("held", isSelecting && fresh.innerHTML !== shownHtml);
  note.textContent = "";
  if (isSelecting) return;
  replace(live, fresh);
  shownAt = Date.now();
}

async function tick() {
  const live = document.querySelector("#live:not([data-final])");
  if (!live || document.hidden) return;
  if (requestedAt) {
    if (Date.now() - requestedAt > STALE_MS && !note.textContent) markOld("The cluster is slow to respond.");
    return;
  }
  const isIdle = Date.now() - usedAt > IDLE_MS;
  if (Date.now() < dueAt + (isIdle ? IDLE_REFRESH_MS : 0)) return;
  requestedAt = Date.now();
  try {
    await refresh(live);
  } finally {
    // An expensive page is fetched less often, but the end of an outage is noticed soon.
    const pause = note.textContent || live.dataset.status ? 0 : 4 * (Date.now() - requestedAt);
    dueAt = Date.now() + Math.max(REFRESH_MS, Math.min(pause, 10000));
    requestedAt = 0;
  }
}

function moveFocus(step) {
  const rows = [...document.querySelectorAll("[data-row]")];
  rows[Math.max(rows.indexOf(document.activeElement) + step, 0)]?.focus();
}

// A text that has come back in response to a POST is also unsaved.
function hasDraft() {
  const fields = [...document.querySelectorAll("form[method=post] :is(input, textarea)")];
  const isEdited = (field) => ["text", "textarea"].includes(field.type) && field.value !== field.defaultValue;
  return fields.some(isEdited) || document.querySelector("[data-posted] textarea") !== null;
}

addEventListener("beforeunload", (event) => {
  if (hasDraft() && !isLeaving) event.preventDefault();
  isLeaving = false;
});
document.addEventListener("click", (event) => {
  isLeaving = event.target.matches("form[method=post] a.button") && !(event.ctrlKey || event.metaKey || event.shiftKey);
});

document.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) return event.target.form?.querySelector("button")?.click();
  if (event.target.matches("input, textarea, select")) return event.key === "Escape" && event.target.blur();
  if (event.ctrlKey || event.metaKey || event.altKey || hasDraft()) return;
  const target = [...document.querySelectorAll("[data-key]")].find((element) => element.dataset.key === event.key);
  if (event.key === "j" || event.key === "k") moveFocus(event.key === "j" ? 1 : -1);
  else if (target?.matches("input")) target.select();
  else if (target) target.click();
  else return;
  event.preventDefault();
});

// A double click would repeat the change, and the page would show only the outcome of the repetition.
document.addEventListener("submit", (event) => {
  if (event.target.method !== "post") return;
  isLeaving = true;
  if (Date.now() - submittedAt < DOUBLE_CLICK_MS) event.preventDefault();
  else submittedAt = Date.now();
});

// A context menu swallows the release, so a move also ends the press.
for (const name of ["pointerdown", "pointermove", "pointerup", "pointercancel"]) {
  document.addEventListener(name, (event) => {
    pressedUntil = event.buttons ? Infinity : Math.min(pressedUntil, Date.now() + TAP_MS);
  });
}
for (const name of ["keydown", "pointermove", "pointerdown", "visibilitychange"]) {
  document.addEventListener(name, () => (usedAt = Date.now()));
}
// The editor has saved the draft with this name (editor.js).
if (location.hash.startsWith("#saved-")) {
  sessionStorage.removeItem(location.hash.slice("#saved-".length));
  history.replaceState(null, "", location.search);
}
setInterval(tick, 200);
