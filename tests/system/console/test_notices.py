"""The console's notices cover no text in a narrow window, and those that come and go do not move the page."""

import pytest

from kvorum.ctl.console import app
from kvorum.ctl.console.context import Console
from tests.system.console.pages import shows

MEMBERS = 3
COVERED = """() => {
  const texts = [], walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT), range = new Range();
  while (walker.nextNode()) if (walker.currentNode.data.trim()) texts.push(walker.currentNode);
  const overlap = (a, b) => Math.min(a.right, b.right) - Math.max(a.left, b.left) > 1
    && Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > 1;
  const found = new Set();
  for (let y = 0; y < document.body.scrollHeight; y += 40) {
    scrollTo(0, y);
    for (const notice of document.querySelectorAll("#note, #held, .age, .notice")) {
      const box = notice.getBoundingClientRect();
      if (box.right > innerWidth || notice.scrollWidth > notice.clientWidth) found.add(`too wide: ${notice.innerText}`);
      for (const text of texts.filter((text) => !notice.contains(text))) {
        range.selectNode(text);
        if ([...range.getClientRects()].some((line) => overlap(line, box))) found.add(text.data);
      }
    }
  }
  scrollTo(0, 0);
  return [...found];
}"""
SHOW = """(age) => {
  document.querySelector(".age").outerHTML = age;
  document.body.classList.add("held");
}"""


def age_notice():
    """As a page has it after a long read."""
    templates = app.create(Console(None, None, "", "", read_only=False), "secret")._application.jinja_env
    return str(templates.get_template("parts.html").module.age("The sizes of folders were", 754))


@pytest.mark.soak
@pytest.mark.parametrize("width", [320, 420])
def test_no_notice_covers_text_or_moves_the_page(page, url, client, width):
    for number in range(20):
        client.put(f"narrow/{number}", "value")
        revision = client.put("narrow/0", f"value {number}").header.revision
    page.set_viewport_size({"width": width, "height": 600})
    pages = {
        f"keys?prefix=narrow/&rev={revision}": "value 19",
        "keys?prefix=narrow/&applied=1&deleted=1200&skipped=3&written=2": "value 19",
        "history?prefix=narrow/": "Undo this change",
        "versions?key=narrow/0": "updated",
        "leases": "No leases",
        "cluster": "Failure tolerance",
    }
    for path, text in pages.items():
        page.goto(url + path)
        shows(page, text)
        page.wait_for_function("() => !requestedAt && (dueAt = Infinity)")  # a refresh would remove the notices
        assert page.evaluate("document.documentElement.scrollWidth") == width, path
        before = page.locator("main").bounding_box()
        page.evaluate(SHOW, age_notice())
        assert page.locator("main").bounding_box() == before, path
        assert page.evaluate(COVERED) == [], path
        page.evaluate("markOld('The console does not respond. Is kvorumctl ui still running?')")
        assert page.evaluate(COVERED) == [], path
