"""What the tests do on a page of the console."""


def shows(page, text):
    page.locator("body").get_by_text(text).first.wait_for()


def click(page, name):
    page.locator("main a, main button").get_by_text(name, exact=True).first.click()
