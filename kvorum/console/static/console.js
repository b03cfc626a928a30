// Keeps the element #live current, marks old data, and adds the keyboard's shortcuts. The pages also work without it.
"use strict";

const REFRESH_MS = 1000;
const STALE_MS = 4000;
const IDLE_MS = 10 * 60 * 1000; // after so long without input, the tab is taken to be forgotten
const IDLE_REFRESH_MS = 30000;
const REQUEST_MS_MAX = 20000;
const DOUBLE_CLICK_MS = 2000;

const note = document.querySelector("#note");
let shownAt = Date.now();
let shownHtml = document.querySelector("#live")?.innerHTML;
let usedAt = Date.now();
let dueAt = Date.now() + REFRESH_MS;
let requestedAt = 0; // of the request in flight
let submittedAt = 0;

function markOld(reason) {
  const text = `${reason} The data below is from ${new Date(shownAt).toLocaleTimeString()}. Retrying…`;
  if (!document.querySelector("#live[data-outage]") && note.textContent !== text) note.textContent = text;
}

// The user's focus and scroll positions survive a refresh.
function replace(live, fresh) {
  if (fresh.innerHTML === shownHtml) return;
  shownHtml = fresh.innerHTML;
  const focused = live.contains(document.activeElement) ? document.activeElement.getAttribute("href") : null;
  const scrolled = [...live.querySelectorAll("pre, .wide")].map((box) => [box.scrollLeft, box.scrollTop]);
  live.replaceWith(fresh);
  fresh.querySelectorAll("pre, .wide").forEach((box, index) => box.scrollTo(...(scrolled[index] ?? [0, 0])));
  [...fresh.querySelectorAll("a")].find((link) => link.getAttribute("href") === focused)?.focus({ preventScroll: true });
}

async function refresh(live) {
  let response, page;
  try {
    response = await fetch(location.href, { signal: AbortSignal.timeout(REQUEST_MS_MAX) });
    page = new DOMParser().parseFromString(await response.text(), "text/html");
  } catch {
    return markOld("The console does not respond. Is kvorumctl ui still running?");
  }
  const fresh = page.querySelector("#live");
  if (response.status === 503) return markOld("The cluster is unavailable.");
  if (!page.querySelector("main")) return markOld("The console has a new address. Open the one that it has printed.");
  if (!fresh || fresh.dataset.status !== live.dataset.status) return location.reload();
  const selection = getSelection();
  const isSelecting = !selection.isCollapsed && live.contains(selection.anchorNode);
  document.body.classList.toggle("held", isSelecting && fresh.innerHTML !== shownHtml);
  if (!isSelecting) replace(live, fresh);
  shownAt = Date.now();
  note.textContent = "";
}

async function tick() {
  const live = document.querySelector("#live");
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

document.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) return event.target.form?.querySelector("button")?.click();
  if (event.target.matches("input, textarea, select")) return event.key === "Escape" && event.target.blur();
  if (event.ctrlKey || event.metaKey || event.altKey) return;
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
  if (Date.now() - submittedAt < DOUBLE_CLICK_MS) event.preventDefault();
  else submittedAt = Date.now();
});

for (const name of ["keydown", "pointermove", "pointerdown", "visibilitychange"]) {
  document.addEventListener(name, () => (usedAt = Date.now()));
}
setInterval(tick, 200);
