// The format menu converts at once. A form whose menu has changed is converted by the server, and never saved.
"use strict";

document.addEventListener("change", ({ target }) => {
  if (target.name !== "form") return;
  target.form.noValidate = true; // a new key may have no name yet
  target.form.requestSubmit();
});
