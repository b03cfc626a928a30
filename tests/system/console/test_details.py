"""The pages use all that is typed, say what they leave out, and offer only what works."""

from tests.system.console.pages import click, shows


def rows(page):
    return page.locator("[data-row]").all_inner_texts()


def test_each_button_uses_the_typed_prefix_text_and_revision(page, url, client):
    client.put("old/k", "needle")
    past = client.put("typed/gone", "needle").header.revision
    client.delete("typed/gone")
    client.put("typed/k", "needle")
    page.goto(f"{url}keys?prefix=old/")
    page.fill("[name=prefix]", "typed/")
    page.fill("[name=text]", "needle")
    click(page, "Search")
    shows(page, "1 key found")
    assert rows(page) == ["typed/k"]

    page.fill("[name=at]", str(past))
    click(page, "View the past")
    shows(page, f"found in 1 key at revision {past}")
    assert rows(page) == ["typed/gone"]

    page.fill("[name=prefix]", "old/")
    click(page, "Go")
    page.wait_for_url(f"{url}keys?prefix=old/&rev={past}")
    page.fill("[name=prefix]", "typed/")
    click(page, "View the past")
    page.wait_for_url(f"{url}keys?prefix=typed/&rev={past}")


def test_a_binary_prefix_applies_until_another_is_typed(page, url, client):
    client.put(b"\xff/k", "pin")
    client.put("plain/k", "pin")
    page.goto(f"{url}keys?prefix=%FF/")
    page.fill("[name=text]", "pin")
    page.press("[name=text]", "Enter")
    shows(page, "1 key found")
    assert rows(page) == ["\\xff/k"]
    page.fill("[name=prefix]", "plain/")
    page.press("[name=prefix]", "Enter")
    shows(page, "plain/k")
