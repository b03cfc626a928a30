// Draws the page's Mermaid diagrams, on a white background so that they are legible in the dark theme too.
for (const diagram of document.querySelectorAll("pre.mermaid")) {
  Object.assign(diagram.style, { background: "white", textAlign: "center" });
}
mermaid.initialize({ startOnLoad: true, theme: "neutral" });
