//! Headless Chromium, driven by chromedriver with the WebDriver protocol.

use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::caller::Process;
use super::has;
use crate::program::{Lines, until};

/// An open page.
pub(crate) struct Browser {
    /// Address of the browser's session at the driver.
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

impl Browser {
    /// Opens a page in a window of this width. `None` if this host has no Chromium.
    pub(crate) fn open(url: &str, width: u32, scheme: &str) -> Option<Browser> {
        if !has("chromedriver") || !has("chromium") {
            return None;
        }
        let mut driver =
            Command::new("chromedriver").arg("--port=0").stdout(Stdio::piped()).spawn().expect("it starts");
        let lines = Lines::of(driver.stdout.take());
        let port = loop {
            let line = lines.next().expect("the driver prints its port");
            if let Some(port) = line.split("successfully on port ").nth(1) {
                break port.trim_end_matches('.').to_owned();
            }
        };
        let mut arguments =
            vec!["--headless=new", "--disable-gpu", "--no-first-run", "--disable-quic", "--disable-sync"];
        arguments.extend(["--disable-background-networking", "--disable-component-update"]);
        if rustix::process::geteuid().is_root() {
            // Chromium does not start as root otherwise.
            arguments.push("--no-sandbox");
        }
        let options = json!({ "args": arguments });
        let wanted = json!({ "browserName": "chrome", "goog:chromeOptions": options, "goog:loggingPrefs": { "browser": "ALL" } });
        let sessions = format!("http://127.0.0.1:{port}/session");
        let opened = send(&sessions, &json!({ "capabilities": { "alwaysMatch": wanted } }));
        let session = format!("{sessions}/{}", opened["sessionId"].as_str().expect("a session"));
        let browser = Browser { session, _driver: Process(driver) };
        browser.emulate(width, scheme);
        send(&format!("{}/url", browser.session), &json!({ "url": url }));
        Some(browser)
    }

    /// Sets the width of the window and the colour scheme.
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

    /// The value of a JavaScript expression.
    pub(crate) fn value(&self, expression: &str) -> Value {
        let script = json!({ "script": format!("return {expression}"), "args": [] });
        send(&format!("{}/execute/sync", self.session), &script)
    }

    /// Waits until a JavaScript expression is true.
    pub(crate) fn wait(&self, expression: &str) {
        until(expression, || self.value(expression) == true);
    }

    /// Waits until the first element with this selector contains a text.
    pub(crate) fn shows(&self, selector: &str, text: &str) {
        self.wait(&format!("document.querySelector('{selector}')?.textContent.includes({})", json!(text)));
    }

    /// Waits for an element, and clicks it.
    pub(crate) fn click(&self, selector: &str) {
        self.wait(&format!("[...document.querySelectorAll('{selector}')].some((it) => !it.click())"));
    }

    /// Types a text into the search.
    pub(crate) fn search(&self, text: &str) {
        self.value(&format!("document.getElementById('search').value = {}", json!(text)));
        self.value("document.getElementById('search').dispatchEvent(new Event('input'))");
    }

    /// Errors of the page.
    pub(crate) fn errors(&self) -> Vec<String> {
        let log = send(&format!("{}/se/log", self.session), &json!({ "type": "browser" }));
        let severe = log.as_array().expect("a log").iter().filter(|entry| entry["level"] == "SEVERE");
        severe.map(|entry| entry["message"].to_string()).collect()
    }
}
