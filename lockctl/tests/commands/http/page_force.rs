//! Tests for the web page during and after a forced release, and for keyboard focus in the details.

use super::browser::{Browser, ENTER, ESCAPE};
use super::reservations::connected;
use crate::server::Server;

/// Focuses an element and presses Enter, as a keyboard user would.
fn activate(page: &Browser, selector: &str) {
    page.wait(&format!("document.querySelector('{selector}') !== null"));
    page.evaluate(&format!("document.querySelector('{selector}').focus()"));
    page.press(ENTER);
}

fn has_focus(page: &Browser, selector: &str) {
    page.wait(&format!("document.activeElement === document.querySelector('{selector}')"));
}

#[test]
fn a_lock_force_released_from_a_silent_holder_is_shown_as_such_even_without_waiters() {
    let server = Server::start();
    let service = connected(&server);
    let silent = service.open("silent", 600_000);
    let token = service.acquire(&silent, "a");
    service.acquire(&silent, "b");
    // The page's service learns of the forced release only from the cluster.
    let other_service = connected(&server);
    service.force("a", token);

    let Some(page) = Browser::open(&other_service.url, 1280, "light") else { return };
    page.wait_for_text("#rows .short", "Taken by force");
    page.wait_for_text("#rows .pill", "taken by force, available within");
    assert_eq!(page.text("#rows tr:last-child .short"), "Held");
    page.click("#rows .name");
    page.wait_for_text(".holder", "taken by force, available within");
    assert_eq!(page.errors(), [""; 0]);
}

#[test]
fn the_forecast_after_a_forced_release_ends_with_the_old_grant() {
    let server = Server::start();
    let service = connected(&server);
    let [old, new] = ["old", "new"].map(|name| service.open(name, 600_000));
    service.acquire(&old, "a");
    let Some(page) = Browser::open(&format!("{}/#lock=a", service.url), 1280, "light") else { return };
    page.click(".take");
    page.submit_token("force", &service.token);
    page.wait_for_text("#force-result", "It will become available");

    service.of(&old, "DELETE", "/v1/session");
    service.acquire(&new, "a");
    page.wait_for_text(".holder", "new on");
    let result = page.text("#force-result");
    assert!(result.starts_with("This lock was taken from old") && !result.contains("available"), "{result}");
}

#[test]
fn a_long_name_in_the_activity_does_not_widen_a_narrow_page() {
    let server = Server::start();
    let service = connected(&server);
    let name = "x".repeat(255);
    service.acquire(&service.open("worker", 600_000), &name);
    let Some(page) = Browser::open(&format!("{}/#lock={name}", service.url), 390, "light") else { return };
    page.click(".take");
    page.submit_token("force", &service.token);
    page.wait_for_text("#events", &name);
    assert_eq!(page.evaluate("document.documentElement.scrollWidth"), 390);
    page.wait_for_text(".holder", "taken by force");
    page.wait("document.getElementById('details').scrollWidth <= document.getElementById('details').clientWidth");
}

#[test]
fn the_focus_moves_to_a_related_element_when_the_form_closes() {
    let server = Server::start();
    let service = connected(&server);
    service.acquire(&service.open("worker", 600_000), "a");
    let Some(page) = Browser::open(&format!("{}/#lock=a", service.url), 1280, "light") else { return };
    activate(&page, ".take");
    has_focus(&page, "#force-token");
    activate(&page, "#force-cancel");
    has_focus(&page, ".take");

    page.press(ENTER);
    page.evaluate(&format!("document.getElementById('force-token').value = '{}'", service.token));
    page.press(ENTER);
    page.wait_for_text("#force-result", "was taken");
    has_focus(&page, "#force-result");
}

#[test]
fn escape_returns_the_focus_to_a_row_that_has_moved_or_else_to_the_list() {
    let server = Server::start();
    let service = connected(&server);
    let [first, second] = ["first", "second"].map(|name| service.open(name, 600_000));
    service.acquire(&second, "b");
    let Some(page) = Browser::open(&service.url, 1280, "light") else { return };
    activate(&page, "#rows .name");
    page.wait_for_text(".holder", "second");
    service.acquire(&first, "a");
    page.wait_for_text("#rows .name", "a");
    page.press(ESCAPE);
    has_focus(&page, "#rows tr:nth-child(2) .name");

    page.press(ENTER);
    page.wait_for_text(".holder", "second");
    page.wait("document.getElementById('details').open");
    service.of(&second, "DELETE", "/v1/session");
    page.wait("document.querySelectorAll('#rows tr').length === 1");
    page.press(ESCAPE);
    has_focus(&page, "#lists");

    // The same applies to a row that disappears while it has the focus.
    page.evaluate("document.querySelector('#rows .name').focus()");
    service.of(&first, "DELETE", "/v1/session");
    page.wait_for_text("#empty:not([hidden])", "No locks are held");
    has_focus(&page, "#lists");
}
