// Follows the link "Continue" and appends the matches, until the page is full, the search ends, or the user stops it.
const following = document.querySelector("#following");
const stop = document.querySelector("#stop");
const note = document.querySelector("#note");

const canContinue = () => following?.isConnected && !following.hasAttribute("data-full");

async function step(signal) {
  const response = await fetch(following.href, { signal });
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  if (!response.ok) throw new Error(page.querySelector("h1, h2")?.textContent ?? response.statusText);
  document.querySelector("#matches").append(...page.querySelector("#matches").children);
  document.querySelector("#progress").replaceChildren(...page.querySelector("#progress").childNodes);
  const next = page.querySelector("#following");
  if (!next) return following.remove();
  following.href = next.getAttribute("href");
  following.textContent = next.textContent;
  following.toggleAttribute("data-full", next.hasAttribute("data-full"));
}

async function search(event) {
  if (!canContinue()) return;
  event?.preventDefault();
  const controller = new AbortController();
  stop.onclick = () => controller.abort();
  stop.hidden = false;
  following.hidden = true;
  note.textContent = "";
  try {
    while (canContinue()) await step(controller.signal);
  } catch (error) {
    const reason = error instanceof TypeError ? "The console does not respond" : error.message;
    if (!controller.signal.aborted) note.textContent = `${reason}. The search is incomplete.`;
  }
  stop.hidden = true;
  following.hidden = false;
}

following?.addEventListener("click", search);
search();
