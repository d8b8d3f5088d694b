"""Browses the built site in headless Chromium, as an offline reader would."""

import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Locator, Page, expect, sync_playwright

SITE = Path(__file__).resolve().parents[2] / "target/site"
# Timeout for each wait. It is generous because the machine may be busy.
TIMEOUT_MS = 120_000
# A correct result must be among this many top results, which is what fits on a phone screen.
FIRST_RESULTS = 3
# The text from a heading to the next one.
SECTION_TEXT = """heading => {
    let text = heading.textContent;
    for (let node = heading; (node = node.nextElementSibling) && !/^H\\d$/.test(node.tagName); ) {
        text += node.textContent;
    }
    return text;
}"""
expect.set_options(timeout=TIMEOUT_MS)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    assert (SITE / "index.html").exists(), "run contrib/site/build first"
    if not (chromium := shutil.which("chromium")):
        pytest.skip("no chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=chromium)


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """The first page. The test fails if a script fails, or if a page loads something from outside the site."""
    problems: list[str] = []
    requests: list[str] = []
    with browser.new_context(offline=True, permissions=["clipboard-read"]) as context:
        context.set_default_timeout(TIMEOUT_MS)
        page = context.new_page()
        page.on("pageerror", lambda error: problems.append(error.message))
        page.on("request", lambda request: requests.append(request.url))
        page.goto(f"{SITE.as_uri()}/index.html")
        yield page
    assert problems + [url for url in requests if not url.startswith(SITE.as_uri())] == []


@pytest.mark.parametrize(
    ("query", "right_page", "text"),
    [
        ("--shared", r"commands/lockctl", "--shared"),
        ("lock delay", r"concepts/guarantees", "lock delay"),
        ("LockLost", r"clients/python|reference/libraries", "LockLost"),
        ("log-mib", r"reference/settings", "log-mib"),
        ("POST /v1/locks", r"api/http", "POST /v1/locks"),
        ('LockTimeout: the lock "orders/42" was not acquired within 5 s', r"troubleshooting", "was not acquired"),
        ("lockctl: 10.0.0.7:7101: the peer speaks TLS, but this process has no", r"troubleshooting", "speaks TLS"),
        ("lockctl: unknown option '--ttl'; see 'lockctl run --help'", r"troubleshooting", "--lease 30s"),
        ("check if locked without acquiring", r"concepts/questions", "lockctl inspect"),
        ("is locked", r"concepts/questions", "lockctl inspect"),
        ("auto extend lock while long task is still running", r"concepts/questions", "renews its lease"),
        ("allow only 5 workers at a time across servers", r"guides/semaphores", "--limit"),
        ("does it support rwlock", r"reference/libraries", "shared=True"),
        ("decommission a node", r"operate/members", "members remove"),
        ("install on k8s with statefulset", r"operate/kubernetes", "Helm"),
        ("what happens to my app if the lock server goes down", r"guides/outages", "outage"),
    ],
)
def test_a_search_opens_a_relevant_page(page: Page, query: str, right_page: str, text: str) -> None:
    page.click("#mdbook-search-toggle")
    page.fill("#mdbook-searchbar", query)
    expect(page.locator("#mdbook-searchresults-header")).to_contain_text(query)
    results = page.locator("#mdbook-searchresults a").all()[:FIRST_RESULTS]
    paths = [urlsplit(result.get_attribute("href") or "").path for result in results]
    right = [result for result, path in zip(results, paths, strict=True) if re.search(right_page, path)]
    assert right, paths
    right[0].click()
    page.wait_for_url(re.compile(rf"({right_page})\.html"))
    assert text.lower() in page.locator("main :target").evaluate(SECTION_TEXT).lower()


@pytest.mark.parametrize(
    ("language", "text"),
    [("Python", "Fencing token"), ("Node", "Held"), ("Go", "Guard.Token"), ("Java", "LockLost"), ("Rust", "Structs")],
)
def test_the_navigation_leads_to_the_api(page: Page, language: str, text: str) -> None:
    if not (SITE / "api" / language.lower()).exists():
        pytest.skip(f"the site was built without the API for {language}")
    page.locator("#mdbook-sidebar").get_by_text(f"{language} API").click()
    page.wait_for_url(f"**/api/{language.lower()}.html")
    page.locator("main li a").first.click()
    page.wait_for_url(f"**/api/{language.lower()}/**")
    expect(page.locator("body")).to_contain_text(text)


def copy(sample: Locator) -> str:
    sample.locator(".clip-button").click()
    return str(sample.page.evaluate("navigator.clipboard.readText()")).strip()


def test_a_long_command_is_visible_and_copied_whole(page: Page) -> None:
    page.goto(f"{SITE.as_uri()}/docs/operate/backup.html")
    sample = page.locator("pre", has_text="--max-lease").first
    code = sample.locator("code")
    assert copy(sample) == code.inner_text().strip()
    assert code.evaluate("code => code.scrollWidth <= code.clientWidth")
    button_left = sample.locator(".clip-button").evaluate("button => button.getBoundingClientRect().left")
    assert code.evaluate("code => code.getBoundingClientRect().right") <= button_left


def test_a_terminal_session_is_copied_without_prompts_and_output(page: Page) -> None:
    page.goto(f"{SITE.as_uri()}/docs/guides/scheduled-jobs.html")
    assert copy(page.locator("pre", has_text="$ lockctl marks")) == "lockctl marks\nlockctl delete-mark report"


@pytest.mark.parametrize(("name", "width"), [("reference/libraries", 1280), ("guides/outages", 390)])
def test_prose_in_a_table_has_room_for_several_words(page: Page, name: str, width: int) -> None:
    page.set_viewport_size({"width": width, "height": 844})
    page.goto(f"{SITE.as_uri()}/docs/{name}.html")
    assert page.locator("td").first.evaluate("cell => cell.clientWidth") >= 140


def test_wide_tables_and_images_fit_a_phone_in_dark_mode(page: Page) -> None:
    page.set_viewport_size({"width": 390, "height": 844})
    page.emulate_media(color_scheme="dark")
    for name in ("index", "docs/reference/metrics", "docs/reference/commands/lockctl"):
        page.goto(f"{SITE.as_uri()}/{name}.html")
        expect(page.locator("html")).to_have_css("color-scheme", "dark")
        assert page.locator("#mdbook-content").evaluate("content => content.scrollWidth") <= 390, name
