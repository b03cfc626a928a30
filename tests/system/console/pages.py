"""What the tests do on a page of the console."""

import re


def shows(page, text):
    """Wait for a text or a pattern. Case matters, or "Saved." would be found in "Nothing was saved."."""
    pattern = text if isinstance(text, re.Pattern) else re.compile(r"\s+".join(map(re.escape, text.split())))
    page.locator("body").get_by_text(pattern).first.wait_for()


def click(page, name):
    page.locator("main a, main button").get_by_text(name, exact=True).first.click()
