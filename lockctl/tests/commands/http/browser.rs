//! Headless Chromium, driven by chromedriver over the WebDriver protocol.

use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::caller::Process;
use super::is_installed;
use crate::program::{Lines, until};

/// WebDriver key codes, for [`Browser::press`].
pub(crate) const ENTER: char = '\u{e007}';
pub(crate) const ESCAPE: char = '\u{e00c}';

/// An open page.
pub(crate) struct Browser {
    /// The driver's address for this browser session.
    session: String,
    _driver: Process,
}

impl Drop for Browser {
    fn drop(&mut self) {
        drop(ureq::delete(&self.session).call());
    }
}

fn send(url: &str, body: &Value) -> Value {
    let answer = ureq::post(url).header("Content-Type", "application/json").send(body.to_string());
    let text = answer.expect("the driver answers").body_mut().read_to_string().expect("text");
    let mut answer: Value = serde_json::from_str(&text).expect("JSON");
    answer["value"].take()
}

/// Returns the driver and its port. The driver exits if the port that it chose for IPv6 is already in use for IPv4.
fn start_driver() -> Option<(Process, String)> {
    let mut driver =
        Command::new("chromedriver").arg("--port=0").stdout(Stdio::piped()).spawn().map(Process).expect("it starts");
    let lines = Lines::of(driver.0.stdout.take());
    loop {
        if let Some(port) = lines.next()?.split("successfully on port ").nth(1) {
            return Some((driver, port.trim_end_matches('.').to_owned()));
        }
    }
}

impl Browser {
    /// Opens a page in a window of this width. Returns `None` if Chromium is not installed.
    pub(crate) fn open(url: &str, width: u32, scheme: &str) -> Option<Browser> {
        if !is_installed("chromedriver") || !is_installed("chromium") {
            return None;
        }
        let (driver, port) = (0..3).find_map(|_| start_driver()).expect("the driver prints its port");
        let mut arguments =
            vec!["--headless=new", "--disable-gpu", "--no-first-run", "--disable-quic", "--disable-sync"];
        arguments.extend(["--disable-background-networking", "--disable-component-update"]);
        if rustix::process::geteuid().is_root() {
            // Chromium refuses to start as root without this.
            arguments.push("--no-sandbox");
        }
        let options = json!({ "args": arguments });
        // The HTTPS tests use a self-signed certificate.
        let wanted = json!({ "browserName": "chrome", "acceptInsecureCerts": true, "goog:chromeOptions": options, "goog:loggingPrefs": { "browser": "ALL" } });
        let sessions = format!("http://127.0.0.1:{port}/session");
        let opened = send(&sessions, &json!({ "capabilities": { "alwaysMatch": wanted } }));
        let session = format!("{sessions}/{}", opened["sessionId"].as_str().expect("a session"));
        let browser = Browser { session, _driver: driver };
        browser.emulate(width, scheme);
        browser.navigate(url);
        Some(browser)
    }

    /// Loads another page.
    pub(crate) fn navigate(&self, url: &str) {
        send(&format!("{}/url", self.session), &json!({ "url": url }));
    }

    /// Reloads the page, and waits until it has loaded.
    pub(crate) fn reload(&self) {
        send(&format!("{}/refresh", self.session), &json!({}));
    }

    /// Delays each response.
    pub(crate) fn add_latency(&self, latency_ms: u32) {
        let conditions = json!({ "network_conditions": { "latency": latency_ms, "throughput": 1 << 30 } });
        send(&format!("{}/chromium/network_conditions", self.session), &conditions);
    }

    /// Sets the window width and the colour scheme.
    pub(crate) fn emulate(&self, width: u32, scheme: &str) {
        for (command, parameters) in [
            (
                "Emulation.setEmulatedMedia",
                json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }),
            ),
            (
                "Emulation.setDeviceMetricsOverride",
                json!({ "width": width, "height": 844, "deviceScaleFactor": 1, "mobile": true }),
            ),
        ] {
            send(&format!("{}/goog/cdp/execute", self.session), &json!({ "cmd": command, "params": parameters }));
        }
    }

    /// Evaluates a JavaScript expression.
    pub(crate) fn evaluate(&self, expression: &str) -> Value {
        let script = json!({ "script": format!("return {expression}"), "args": [] });
        send(&format!("{}/execute/sync", self.session), &script)
    }

    /// Waits until a JavaScript expression is true.
    pub(crate) fn wait(&self, expression: &str) {
        until(expression, || self.evaluate(expression) == true);
    }

    /// Waits until the first element that matches this selector contains `text`.
    pub(crate) fn wait_for_text(&self, selector: &str, text: &str) {
        self.wait(&format!("document.querySelector('{selector}')?.textContent.includes({})", json!(text)));
    }

    /// Waits for an element, and clicks it.
    pub(crate) fn click(&self, selector: &str) {
        self.wait(&format!("[...document.querySelectorAll('{selector}')].some((it) => !it.click())"));
    }

    /// Presses a key. Unlike a scripted event, this triggers the browser's default action.
    pub(crate) fn press(&self, key: char) {
        let strokes = ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key }));
        let keyboard = json!({ "type": "key", "id": "keyboard", "actions": strokes });
        send(&format!("{}/actions", self.session), &json!({ "actions": [keyboard] }));
    }

    /// The text of the first element that matches this selector.
    pub(crate) fn text(&self, selector: &str) -> String {
        self.evaluate(&format!("document.querySelector('{selector}').textContent")).as_str().expect(selector).to_owned()
    }

    /// Enters an access token into the form with this id, and submits it.
    pub(crate) fn submit_token(&self, form: &str, token: &str) {
        self.evaluate(&format!("document.getElementById('{form}-token').value = {}", json!(token)));
        self.click(&format!("#{form} .buttons :last-child"));
    }

    /// Types `text` into the search box.
    pub(crate) fn search(&self, text: &str) {
        self.evaluate(&format!("document.getElementById('search').value = {}", json!(text)));
        self.evaluate("document.getElementById('search').dispatchEvent(new Event('input'))");
    }

    /// The errors that the page has raised.
    pub(crate) fn errors(&self) -> Vec<String> {
        let log = send(&format!("{}/se/log", self.session), &json!({ "type": "browser" }));
        let severe = log.as_array().expect("a log").iter().filter(|entry| entry["level"] == "SEVERE");
        severe.map(|entry| entry["message"].to_string()).collect()
    }
}
