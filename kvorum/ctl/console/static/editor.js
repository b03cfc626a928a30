// Keeps the editor's unsaved text, the *draft*, until it is saved or cancelled, or the tab is closed.
//
// A value can be a secret, so the draft is in sessionStorage, which only this tab reads. Its name there stands for the
// cluster and the key (changes.py). It has the query of the form in which it was begun, with the revision on
// which it is based, so that saving a restored draft never overwrites a newer value. console.js removes a saved draft.
"use strict";

const PROBE_MS_MAX = 10000;

const editor = document.querySelector("#editor");
const fields = editor.elements;
const typedFields = editor.querySelectorAll(":read-write");
const draftName = fields.draft.value;
const isPosted = "posted" in document.body.dataset;
const kept = JSON.parse(sessionStorage.getItem(draftName));
const base = kept ?? { query: new URL(editor.action).search, version: editor.dataset.version };

function reveal(id) {
  document.getElementById(id).hidden = false;
}

function keep() {
  const typed = { text: fields.value.value, name: fields.name?.value ?? base.name, form: fields.shown_form.value };
  try {
    sessionStorage.setItem(draftName, JSON.stringify({ ...base, ...typed }));
    document.querySelector("#not-kept").hidden = true;
  } catch {
    sessionStorage.removeItem(draftName); // an older text must not pass for this one
    reveal("not-kept");
  }
}

function restore() {
  fields.value.value = kept.text;
  fields.form.value = fields.shown_form.value = kept.form;
  if (fields.name) fields.name.value = kept.name;
  if (!hasDraft()) return forget(); // the key has this value
  editor.action = location.pathname + kept.query;
  reveal("restored");
  if (kept.version !== editor.dataset.version) reveal("outdated");
}

function forget() {
  sessionStorage.removeItem(draftName);
  base.query = new URL(editor.action).search;
  base.version = editor.dataset.version;
}

// Why the form cannot be sent, as the ID of a notice, or "". The browser would replace the text with its error page.
async function obstacle() {
  if (new URLSearchParams(new FormData(editor)).toString().length > editor.dataset.bytesMax) return "too-large";
  try {
    const response = await fetch(editor.dataset.probe, { method: "HEAD", signal: AbortSignal.timeout(PROBE_MS_MAX) });
    return response.ok ? "" : "restarted";
  } catch {
    return "unreachable";
  }
}

// In an outage, a save takes seconds. Its response would replace whatever was typed meanwhile.
function freeze(isFrozen) {
  for (const field of typedFields) field.readOnly = isFrozen;
}

// This runs after the listener of console.js, which prevents the second half of a double click.
addEventListener("submit", async (event) => {
  if (event.target !== editor || event.defaultPrevented) return;
  event.preventDefault();
  isLeaving = false;
  keep();
  const id = await obstacle();
  for (const notice of document.querySelectorAll("[data-obstacle]")) notice.hidden = notice.id !== id;
  if (id) {
    submittedAt = 0;
    fields.form.value = fields.shown_form.value;
    editor.noValidate = false;
    return document.getElementById(id).scrollIntoView({ block: "nearest" });
  }
  if (event.submitter?.name) {
    editor.append(Object.assign(document.createElement("input"), { type: "hidden", name: event.submitter.name }));
  }
  isLeaving = true;
  editor.submit();
  freeze(true);
});
addEventListener("pageshow", () => freeze(false));
window.navigation?.addEventListener("navigateerror", () => freeze(false)); // the browser's Stop button

editor.addEventListener("input", () => (hasDraft() ? keep() : forget()));
addEventListener("click", ({ target }) => target.id === "cancel" && isLeaving && forget());
document.querySelector("#discard").addEventListener("click", () => {
  forget();
  isLeaving = true;
  location.reload();
});

// The format menu converts at once. A form whose menu has changed is converted by the server, and never saved.
fields.form.addEventListener("change", () => {
  editor.noValidate = true; // a new key may have no name yet
  editor.requestSubmit();
});

if (isPosted) {
  keep();
  history.replaceState(null, "", base.query); // so that a reload opens the editor, and does not save again
} else if (kept) {
  restore();
}
